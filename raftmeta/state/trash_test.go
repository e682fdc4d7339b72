package state

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// withTrash gives a directory a quota of files, and a trash.
func (f *fs) withTrash(path string, files int64) uint64 {
	f.limit(f.ino(path), files)
	f.want(f.admin().in(path).setTrash(day), wire.StatusOK)
	return f.ino(path)
}

func (f *fs) wantReplay() {
	f.t.Helper()
	if f.check(); !reflect.DeepEqual(f.replayed(), f.pairs()) {
		f.t.Error("the same commands in one batch give other keys")
	}
}

func TestGhostValues(t *testing.T) {
	const numbers = "0100000000000000" + "0200000000000000" + "0300000000000000" + "0400000000000000"
	for want, g := range map[string]ghost{
		"0101" + numbers + "6e":                               {removal: removal{purged: true}, settings: []byte{}},
		"010e" + numbers + "09000000" + "020000000801" + "6e": {removal: removal{own: true, process: 9}, settings: []byte{8, 1}},
	} {
		g.inode, g.account, g.time, g.bytes, g.name = 1, 2, 3, 4, []byte("n")
		back, err := decodeGhost(ghostKey{}, g.encode())
		if got := fmt.Sprintf("%x", g.encode()); got != want || err != nil || !reflect.DeepEqual(back, g) {
			t.Errorf("%+v is %s, and reads as %+v, %v", g, got, back, err)
		}
	}
}

func TestSettingsComeBack(t *testing.T) {
	for _, anew := range []bool{false, true} {
		f := newFS(t)
		u := f.admin()
		f.play("mkdir p")
		p := f.withTrash("p", 3)
		f.want(f.do(0, &metapb.Command{Op: &metapb.Command_AgeRule{AgeRule: &metapb.AgeRule{Account: p, Older: 9 * day, Warn: day}}}), wire.StatusOK)
		f.want(f.do(0, &metapb.Command{Op: &metapb.Command_SetStock{SetStock: &metapb.SetStock{Public: []uint64{p}}}}), wire.StatusOK)
		schedule := &metapb.SnapshotRule{Every: day, Keep: 2, Most: 77}
		f.want(u.in("p").change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_SnapshotRule{SnapshotRule: schedule}}), wire.StatusOK)
		f.play("touch p/z; unlink p/z; touch p/a; unlink p/a; rmdir p")
		if f.wait(day / 2); anew {
			f.play("mkdir p")
		}
		f.limit(u.dir, 1) // the quota around it has no room, and needs none
		f.wantOutcomes(u.restore(u.wantScan(theTrash, "p p/a p/z")[1]), "ok")
		f.wait(1)

		dir, up := rfs.InodeID(f.ino("p")), f.s.Upkeep()
		if a := f.s.accounts.byID[dir]; a == nil || a.limit.Files != 3 || a.used.Files != 2 {
			t.Errorf("the quota is %+v", a)
		}
		if len(up.Rules) != 1 || up.Rules[0].GetAccount() != uint64(dir) || up.Rules[0].GetFrom() < f.clock+day {
			t.Errorf("the purge is %v", up.Rules)
		}
		if _, public := f.s.stock.public[dir]; !public || f.s.catalog.sets[dir].GetRule().GetMost() != 77 {
			t.Errorf("public: %v; snapshots: %v", public, f.s.catalog.sets)
		}
		if anew { // the quota comes back once
			f.limit(u.dir, 0)
			f.play("rename p q")
			if f.wantOutcomes(u.restore(u.scan(theTrash)[0]), "ok"); f.s.accounts.byID[rfs.InodeID(f.ino("p"))] != nil {
				t.Error("two directories have the quota")
			}
			f.play("exchange p q")
		}

		// One trash has the old names and the new ones, also after a restart.
		metatest.OK(t, f.s.OpenHalf(f.s.half))
		f.play("unlink p/a")
		if bins := f.s.Upkeep().Trash; len(bins) != 1 || bins[0].GetFiles() != 2 {
			t.Errorf("the trash is %v", bins)
		}
		f.freeTrash(uint64(dir), 1<<62, 0)
		u.wantScan(theTrash, "")
		f.wantReplay()
	}
}

// The way to a trash lasts as long as its files, whether the directories above have no trash or a shorter one.
func TestTrashBelowRemovedDirectories(t *testing.T) {
	for _, around := range []bool{false, true} {
		f := newFS(t)
		u := f.admin()
		if around {
			u.setTrash(1)
		}
		f.play("mkdir a; mkdir a/g; mkdir a/g/p; mkdir a/g/q; touch a/x")
		p, q := f.withTrash("a/g/p", 0), f.withTrash("a/g/q", 0)
		f.play("touch a/g/p/f; touch a/g/q/f; unlink a/g/p/f; unlink a/g/q/f; unlink a/x")
		f.want(u.in("a/g/q").setTrash(0), wire.StatusOK)
		f.play("rmdir a/g/p; rmdir a/g/q; rmdir a/g; rmdir a")
		f.freeTrash(u.dir, 1<<62, 0)
		u.wantScan(theTrash, "a a/g a/g/p a/g/p/f a/g/q a/g/q/f")
		f.freeTrash(p, 1<<62, 0)
		if all := u.wantScan(theTrash, "a a/g a/g/q a/g/q/f"); around {
			f.wantOutcomes(u.restore(all[3]), "ok")
		} else if f.freeTrash(q, 1<<62, 0); f.s.Summary().Counters.Inodes != 1 {
			t.Errorf("%d inodes are left", f.s.Summary().Counters.Inodes)
		}
		f.wantReplay()
	}
}

// Trashes begin and end at random while names are removed, restored and freed.
func TestEachGhostHasAPath(t *testing.T) {
	f, rnd := newFS(t), metatest.Seeded(t)
	u := f.admin()
	for range 100 {
		dirs := u.scan(&metapb.Scan{Filter: &metapb.Filter{Types: []uint32{attr.TypeDir}}})
		if dir := dirs[rnd.IntN(len(dirs))].path; dir != "" {
			f.limit(f.ino(dir), 0)
			u.in(dir).setTrash(rnd.Int64N(3) * day)
		}
		if shuffle(f, rnd, 15); rnd.IntN(8) == 0 {
			for _, h := range slices.Backward(u.scan(everything)[1:]) {
				f.run("unlink " + h.path)
				f.run("rmdir " + h.path)
			}
		}
		if bins := f.s.Upkeep().Trash; len(bins) > 0 {
			f.freeTrash(bins[rnd.IntN(len(bins))].GetAccount(), 1<<62, 0)
		}
		if found, all := len(u.scan(theTrash)), f.s.InTrash().Files; int64(found) != all {
			t.Fatalf("a scan finds %d of %d ghosts", found, all)
		}
	}
	f.wantReplay()
}

func TestTrashEndsWithItsJob(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	u.setTrash(day)
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: "1"}}}), wire.StatusOK)
	f.play("touch other; unlink other; mkdir jobs/1/d; mkdir jobs/1/d/e; touch jobs/1/a; link jobs/1/a jobs/1/b; unlink jobs/1/b")
	space := f.withTrash("jobs/1", 0)
	for i := range removeStep + 5 {
		f.play(fmt.Sprintf("touch jobs/1/d/e/%d; unlink jobs/1/d/e/%[1]d", i%100))
	}
	f.play("rmdir jobs/1/d/e")
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_EndJob{EndJob: &metapb.EndJob{Name: "1"}}}), wire.StatusOK)
	steps := 1
	for ; !f.do(0, &metapb.Command{Op: &metapb.Command_RemoveFiles{RemoveFiles: &metapb.RemoveFiles{Space: space}}}).GetEof(); steps++ {
		f.check()
	}
	f.wait(1)
	u.wantScan(theTrash, "other")
	if bins, inodes := f.s.Upkeep().Trash, f.s.Summary().Counters.Inodes; len(bins) != 1 || bins[0].GetFiles() != 1 || inodes != 3 || steps != 2 {
		t.Errorf("after %d steps %d inodes are left, and %v", steps, inodes, bins)
	}
	f.wantReplay()
}

// Version 6 loses the way to a trash, as its replicas do. A repair finds a new one after the upgrade.
func TestUnreachableTrashOfVersion6(t *testing.T) {
	f := newMachineAt(t, placement.Version6).fs()
	u := f.admin()
	f.play("mkdir g; mkdir g/p; touch g/p/f")
	f.withTrash("g/p", 0)
	repair := &metapb.Repair{Inode: f.ino("g"), Dir: u.dir, Name: []byte("found"), Ghosts: true}
	f.play("unlink g/p/f; rmdir g/p; rmdir g")
	u.wantScan(theTrash, "")
	f.raise()
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_Repair{Repair: repair}}), wire.StatusOK)
	f.wantOutcomes(u.restore(u.wantScan(theTrash, "found/p found/p/f")...), "ok, ok")
	f.play("unlink found/p/f")
	u.wantScan(theTrash, "found/p/f")
}

func TestPurgeOfLinks(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	f.play("mkdir s; mkdir s/lib; touch s/lib/used; touch s/lib/old; touch s/lib/x.keep; mknod s/device")
	for name, target := range map[string]string{
		"used": "lib/used", "chain": "./dir/../used", "dir": "lib/", "absolute": "/usr/bin/python3", "outside": "../nothing",
		"exempt": "dir/x.keep", "loop": "loop", "snapshot": ".snapshots/a", "snapshot2": ".rfs-snapshots/a", "old": "dir//old", "dangling": "dir/nothing",
	} {
		f.play("symlink s/" + name + " " + target)
	}
	u = u.in("s")
	f.limit(u.dir, 0)
	due, expire := u.purgeAfterTenDays()
	f.wait(11 * day)
	f.shut(f.ino("s/lib/used"), attr.Accessed, 0)
	u.wantScan(due(day), "dangling lib/old old")
	u.wantScan(due(99*day), "chain dangling lib/old lib/used old used")

	// The command checks again, since a target may have come since the scan.
	all := u.wantScan(due(0), "dangling lib/old")
	f.play("touch s/lib/nothing")
	f.wantOutcomes(expire(all), "stale inode, ok")
	f.wantOutcomes(expire(u.wantScan(due(0), "old")), "ok")
	expire(u.scan(&metapb.Scan{Attrs: true})[1:6])
	u.wantScan(&metapb.Scan{Depth: new(uint32(1))}, ". absolute chain dangling device dir exempt lib loop outside snapshot snapshot2 used")
}

// purgeAfterTenDays sets a rule, and returns the two steps that the leader takes for it.
func (u user) purgeAfterTenDays() (due func(within int64) *metapb.Scan, expire func([]hit) *metapb.Response) {
	rule := &metapb.AgeRule{Account: u.dir, Older: 10 * day, NoTrash: true, Exempt: [][]byte{[]byte("*.keep")}}
	rule = u.want(u.do(0, &metapb.Command{Op: &metapb.Command_AgeRule{AgeRule: rule}}), wire.StatusOK).GetSubtree().GetRules()[0]
	due = func(within int64) *metapb.Scan {
		return &metapb.Scan{Kind: &metapb.Scan_Due{Due: &metapb.Due{Now: u.clock, Within: &within}}}
	}
	expire = func(all []hit) *metapb.Response {
		return u.do(0, &metapb.Command{Op: &metapb.Command_Expire{Expire: &metapb.Expire{Account: u.dir, From: rule.GetFrom(), Files: routes(all)}}})
	}
	return due, expire
}

func TestPurgeSparesTheSourcesOfUsedBytecode(t *testing.T) {
	f := newFS(t)
	u := f.admin()
	used, late, start := "__pycache__/m.cpython-312.opt-1.pyc", "__pycache__/late.pypy39.pyc", "encodings/__pycache__/__init__.cpython-312.pyc"
	f.play("mkdir __pycache__; mkdir encodings; mkdir encodings/__pycache__; symlink link m.py")
	for _, name := range []string{used, late, start, "__pycache__/m.a.pyc", "__pycache__/mm.a.pyc", "m.py", "mm.py", "late.py", "os.py", "script.py"} {
		f.play("touch " + name)
	}
	due, expire := u.purgeAfterTenDays()
	f.wait(11 * day)
	f.shut(f.ino(used), attr.Accessed, 0)
	f.shut(f.ino(start), attr.Accessed, 0)
	all := u.wantScan(due(day), late+" __pycache__/m.a.pyc __pycache__/mm.a.pyc late.py mm.py script.py")
	f.shut(f.ino(late), attr.Accessed, 0)
	f.wantOutcomes(expire(all), "stale inode, ok, ok, stale inode, ok, ok")

	f.wait(11 * day)
	expire(u.scan(due(0)))
	u.wantScan(&metapb.Scan{}, ". __pycache__ encodings encodings/__pycache__ link")
	f.checkBatched()
}
