package state

import (
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (f *fs) setQuota(dir rfs.InodeID, op *metapb.SetQuota) wire.Status {
	op.Inode = uint64(dir)
	return wire.Status(f.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: op}}).GetStatus())
}

func (f *fs) quota(path string, limit attr.Quota) {
	f.t.Helper()
	if st := f.setQuota(rfs.InodeID(f.ino(path)), &metapb.SetQuota{Limit: attr.QuotaToPB(limit)}); st != wire.StatusOK {
		f.t.Fatalf("quota of %s: %v", path, st)
	}
}

// count takes a step of the counting, as the leader does, and reports whether any was left.
func (f *fs) count() bool {
	f.t.Helper()
	step := f.s.Uncounted(3)
	if step != nil {
		f.want(f.do(0, &metapb.Command{Op: &metapb.Command_CountStep{CountStep: step}}), wire.StatusOK)
	}
	return step != nil
}

func (f *fs) usage(path string) attr.Account {
	f.t.Helper()
	as := metatest.Must[[]attr.Account](f.t)(f.s.Accounts(rfs.InodeID(f.ino(path))))
	if len(as) != 1 {
		f.t.Fatalf("%s has %d quotas", path, len(as))
	}
	return as[0]
}

// inodes returns all inodes as they are stored.
func (f *fs) inodes() map[rfs.InodeID]*Inode {
	f.t.Helper()
	all := map[rfs.InodeID]*Inode{}
	r := reader{r: f.s.staged.db, half: f.s.half}
	metatest.OK(f.t, r.scan(keyOf(r.half, kInode), nil, func(k, v []byte) (bool, error) {
		ino := rfs.InodeID(binary.BigEndian.Uint64(k))
		n, err := decodeNode(ino, append([]byte(nil), v...))
		all[ino] = n
		return true, err
	}))
	return all
}

// checkCounters compares the counters with all inodes. If everything is counted, it also checks that each inode is in
// the account of its directory.
func (f *fs) checkCounters() {
	f.t.Helper()
	used, all := map[rfs.InodeID]attr.Quota{}, f.inodes()
	for _, n := range all {
		for i, id := range n.Accounts() {
			if i == 0 || n.Inode <= f.s.accounts.owners.counted {
				used[id] = used[id].Add(n.Counts())
			}
		}
		if d := all[n.Parent]; len(f.s.accounts.uncounted) == 0 && d != nil && n.Nlink > 0 && n.Inode != rfs.RootInode && !n.keepsAccount(d) {
			f.t.Fatalf("inode %v is in account %v, its directory %v in %v", n.Inode, n.Account, d.Inode, d.Account)
		}
	}
	delete(used, 0)
	for id, a := range f.s.accounts.byID {
		if a.used != used[id] || a.used.Files == 0 && (!attr.IsOwner(id) || a.limit == attr.Quota{}) {
			f.t.Fatalf("account %v has %+v, its inodes %+v", id, a.used, used[id])
		}
		delete(used, id)
	}
	if len(used) > 0 {
		f.t.Fatalf("inodes are in accounts that do not exist: %v", used)
	}
	f.check()
}

// Whatever clients do, the counters are those of a walk over all inodes.
func TestCountersAreExact(t *testing.T) {
	rnd := metatest.Seeded(t)
	f := newFS(t)
	steps := 6000
	if testing.Short() {
		steps = 1500
	}
	for i := range steps {
		f.random(rnd)
		if i%100 == 99 {
			f.checkCounters()
		}
		if i%500 == 499 {
			for f.count() {
			}
			f.checkCounters()
		}
	}
}

// random does something to random inodes. It may fail.
func (f *fs) random(rnd *rand.Rand) {
	some := func() uint64 {
		return max(1, f.s.cluster.counters.NextInode-uint64(rnd.IntN(min(60, int(f.s.cluster.counters.NextInode)))))
	}
	name := func() []byte { return fmt.Append(nil, "n", rnd.IntN(5)) }
	owner := func() uint32 { return uint32(rnd.IntN(3)) }
	var cmd metapb.Command
	switch k := rnd.IntN(100); {
	case k < 4:
		f.setQuota([]rfs.InodeID{rfs.InodeID(some()), attr.UserAccount(owner()), attr.GroupAccount(owner())}[rnd.IntN(3)], &metapb.SetQuota{Remove: rnd.IntN(3) == 0, Limit: &metapb.Amount{Files: int64(rnd.IntN(40)), Bytes: int64(rnd.IntN(5000))}})
		return
	case k < 14:
		f.count()
		return
	case k < 45:
		typ := []uint32{attr.TypeFile, attr.TypeDir, attr.TypeDir, attr.TypeFIFO}[rnd.IntN(4)]
		cmd.Op = &metapb.Command_Mknod{Mknod: &metapb.Mknod{Parent: some(), Name: name(), Mode: typ, Uid: owner(), Gid: owner()}}
	case k < 50:
		cmd.Op = &metapb.Command_Link{Link: &metapb.Link{Inode: some(), Parent: some(), Name: name()}}
	case k < 60:
		cmd.Op = &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: some(), Name: name(), Dir: rnd.IntN(2) == 0}}
	case k < 75:
		flags := []attr.RenameFlags{0, attr.RenameExchange}[rnd.IntN(2)]
		cmd.Op = &metapb.Command_Rename{Rename: &metapb.Rename{Parent: some(), Name: name(), NewParent: some(), NewName: name(), Flags: uint32(flags)}}
	case k < 78:
		cmd.Op = &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: some(), Uid: new(owner()), Gid: new(owner())}}
	case k < 81:
		cmd.Op = &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: some(), Size: new(rnd.Int64N(1000))}}
	case k < 88:
		cmd.Op = &metapb.Command_Commit{Commit: &metapb.Commit{Inode: some(), Size: rnd.Int64N(1000), Exact: rnd.IntN(2) == 0}}
	case k < 90:
		cmd.Op = &metapb.Command_ReserveAppend{ReserveAppend: &metapb.ReserveAppend{Inode: some(), N: rnd.Int64N(100)}}
	case k < 92:
		f.do(f.id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: some(), Need: &metapb.Amount{Bytes: rnd.Int64N(1000), Files: rnd.Int64N(3)}}}})
		return
	case k < 95:
		cmd.Op = &metapb.Command_Open{Open: &metapb.Open{Inode: some(), Mode: uint32(attr.OpenWrite)}}
	default:
		cmd.Op = &metapb.Command_Close{Close: &metapb.Close{Files: []*metapb.CloseOne{{Inode: some(), Mode: uint32(attr.OpenWrite)}}}}
	}
	if rnd.IntN(4) == 0 { // as a session that has already made the change in a directory that is delegated to it
		cmd.Time = int64(f.seq)
		f.do(f.id, &metapb.Command{Op: &metapb.Command_Batch{Batch: &metapb.Batch{Commands: []*metapb.Command{&cmd}}}})
		return
	}
	f.do(f.id, &cmd)
}

func TestQuotas(t *testing.T) {
	for _, story := range []string{
		`mkdir q: ok; mkdir r: ok; quota q 0 3: ok; touch q/a: ok; touch q/b: ok; touch q/c: quota exceeded; unlink q/a: ok; mkdir q/c: ok; symlink q/d x: quota exceeded`,
		`mkdir q: ok; mkdir q/d: ok; touch q/d/a: ok; touch b: ok; quota q 0 0: ok; count: ok; link b q/b: cross-device link; link q/d/a a: cross-device link; link q/d/a q/a: ok`,
		`mkdir q: ok; mkdir q/d: ok; touch q/d/a: ok; quota q 0 0: ok; count: ok; rename q/d d: cross-device link; unlink q/d/a: ok; rename q/d d: ok; touch d/a: ok; rename d q/d: cross-device link`,
		`mkdir q: ok; quota q 0 2: ok; touch a: ok; touch b: ok; rename a q/a: ok; rename b q/b: quota exceeded; rename b q/a: quota exceeded; rename q/a a: ok; rename b q/b: ok`,
		`touch a: ok; truncate a: ok; mkdir q: ok; quota q 4 0: ok; rename a q/a: quota exceeded; quota q 5 0: ok; rename a q/a: ok`,
		`mkdir q: ok; mkdir q/d: ok; mkdir q/d/e: ok; touch q/d/e/f: ok; mkdir q/x: ok; quota q 0 0: ok; rename q/d/e q/x/e: ok; rename q/x y: ok`,
		`mkdir q: ok; mkdir q/d: ok; touch q/d/f: ok; quota q 0 0: ok; quota q/d 0 0: ok; count: ok; rename q/d d: ok; rename d/f q/f: ok; rmdir d: ok`,
		`mkdir d: ok; chown d 7: ok; touch a: ok; truncate a: ok; user 7 4 2: ok; count: ok; chown a 7: quota exceeded; user 7 5 2: ok; chown a 7: ok; touch b: ok; chown b 7: quota exceeded; chown a 8: ok; chown b 7: ok`,
		`touch a: ok; user 0 0 4: ok; touch b: ok; touch c: ok; count: ok; touch x: quota exceeded; chown b 1: ok; mkdir x: ok; user 0 -1 0: invalid; user 0 0 0: ok; touch y: ok`,
		`mkdir q: ok; mkdir r: ok; touch q/a: ok; touch r/a: ok; link r/a r/b: ok; quota q 0 0: ok; count: ok; exchange q/a r/a: cross-device link; unlink r/b: ok; exchange q/a r/a: ok`,
	} {
		t.Run("", func(t *testing.T) {
			f := newFS(t)
			for _, step := range strings.Split(story, ";") {
				line, want, _ := strings.Cut(step, ":")
				line = strings.TrimSpace(line)
				var path string
				var limit attr.Quota
				got := wire.StatusOK
				var uid uint32
				if n, _ := fmt.Sscanf(line, "quota %s %d %d", &path, &limit.Bytes, &limit.Files); n == 3 {
					f.quota(path, limit)
				} else if n, _ := fmt.Sscanf(line, "user %d %d %d", &uid, &limit.Bytes, &limit.Files); n == 3 {
					got = f.setQuota(attr.UserAccount(uid), &metapb.SetQuota{Limit: attr.QuotaToPB(limit)})
				} else if line == "count" {
					for f.count() {
					}
				} else {
					got = f.run(line)
				}
				if got.String() != strings.TrimSpace(want) {
					t.Errorf("%s: %v, want%s", line, got, want)
				}
				f.checkCounters()
			}
		})
	}
}

// A directory that has files when it gets a quota is counted in steps, also by the next leader.
func TestTreesAreCountedInSteps(t *testing.T) {
	f := newFS(t)
	f.run("mkdir q")
	f.run("mkdir q/d")
	for i := range countStep + 10 {
		f.run(fmt.Sprint("touch q/d/f", i))
	}
	f.quota("q", attr.Quota{})
	if a := f.usage("q"); a.Used.Files != 1 || !a.Counting {
		t.Errorf("at first: %+v", a)
	}
	f.count()
	f.count()
	if a := f.usage("q"); a.Used.Files != countStep+2 || !a.Counting {
		t.Errorf("after two steps: %+v", a)
	}
	f.checkCounters()
	metatest.OK(t, f.s.OpenHalf(f.s.half)) // as after a restart
	for f.count() {
	}
	if a := f.usage("q"); a.Used.Files != countStep+12 || a.Counting {
		t.Errorf("at last: %+v", a)
	}
	if st := f.setQuota(rfs.InodeID(f.ino("q")), &metapb.SetQuota{Remove: true}); st != wire.StatusOK {
		t.Errorf("the quota is not removed: %v", st)
	}
	for f.count() {
	}
	if f.checkCounters(); len(f.s.accounts.byID) > 0 {
		t.Errorf("%d accounts are left", len(f.s.accounts.byID))
	}
}

// The first quota of a user has the inodes that are there counted in steps, for all users and groups.
func TestOwnersAreCountedInSteps(t *testing.T) {
	f := newFS(t)
	for i := range 2*countStep + 10 {
		f.run(fmt.Sprint("touch f", i))
	}
	if f.count() {
		t.Error("without a quota something is counted")
	}
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: uint64(attr.UserAccount(7)), Limit: &metapb.Amount{Files: 5}}}}), wire.StatusOK)
	f.count()
	for i := range 3 { // one of them is counted already
		f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: f.ino(fmt.Sprint("f", i*countStep)), Uid: new(uint32(7))}}}), wire.StatusOK)
	}
	root, seven := attr.UserAccount(0), attr.UserAccount(7)
	if a := f.s.accounts.byID[seven]; a.used.Files != 1 || !f.s.accounts.owners.isCounting() {
		t.Errorf("after a step: %+v", a)
	}
	f.checkCounters()
	metatest.OK(t, f.s.OpenHalf(f.s.half)) // as after a restart
	for f.count() {
	}
	if a, b := f.s.accounts.byID[seven], f.s.accounts.byID[root]; a.used.Files != 3 || b.used.Files != 2*countStep+10+1-3 {
		t.Errorf("at last: %+v, %+v", a, b)
	}
	f.checkCounters()
}

// Sessions that reserve, write and report in any order pass the limit by attr.Slack each at most, and get all of the
// limit.
func TestReservationsKeepTheLimit(t *testing.T) {
	rnd := metatest.Seeded(t)
	f := newFS(t)
	f.run("mkdir q")
	const limit = 10 << 30
	f.quota("q", attr.Quota{Bytes: limit})
	type writer struct {
		id             rfs.SessionID
		file           uint64
		size, reported int64
		may            int64 // that it may have beyond what it reported
	}
	ws := make([]*writer, 5)
	for i := range ws {
		f.run(fmt.Sprint("touch q/f", i))
		ws[i] = &writer{id: f.session(), file: f.ino(fmt.Sprint("q/f", i))}
	}
	report := func(w *writer) {
		f.want(f.do(w.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: w.file, Size: w.size}}}), wire.StatusOK)
		w.may -= w.size - w.reported
		w.reported = w.size
	}
	total := func() (sum int64) {
		for _, w := range ws {
			sum += w.size
		}
		return sum
	}
	for full := 0; full < len(ws); {
		w := ws[rnd.IntN(len(ws))]
		n := 1 + rnd.Int64N(200<<20)
		if rnd.IntN(10) == 0 {
			report(w)
		}
		if w.size-w.reported+n > w.may {
			rep := f.do(w.id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: f.ino("q"), Need: &metapb.Amount{Bytes: w.size - w.reported + n}}}})
			if rep.GetStatus() != 0 {
				f.want(rep, wire.StatusQuota)
				report(w)
				full++
				continue
			}
			w.may = rep.GetReserved().GetBytes()
		}
		w.size += n
		full = 0
	}
	for _, w := range ws {
		report(w)
	}
	if n := total(); n < limit-400<<20 || n > limit+int64(len(ws))*attr.Slack.Bytes {
		t.Errorf("%d MiB are written, the limit is %d MiB", n>>20, int64(limit)>>20)
	}
	f.checkCounters()
	for _, w := range ws { // the files of the dead are recovered before their room is free
		f.want(f.do(0, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(w.id)}, Expired: true}}}), wire.StatusOK)
	}
	f.quota("q", attr.Quota{Bytes: 2 * limit})
	rep := f.do(f.id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: f.ino("q"), Need: &metapb.Amount{Bytes: 1}}}})
	f.want(rep, wire.StatusOK)
	if a := f.s.accounts.byID[rfs.InodeID(f.ino("q"))]; len(a.reserved.of) != 1 {
		t.Errorf("%d sessions have room reserved", len(a.reserved.of))
	}
	f.checkCounters()
}

// One session has reserved nearly all. Another one gets attr.Slack, and not again once it has used that up.
func TestSlackIsGivenOnce(t *testing.T) {
	f := newFS(t)
	f.run("mkdir q")
	const limit = 10 << 30
	f.quota("q", attr.Quota{Bytes: limit})
	f.run("touch q/big")
	ask := func(id rfs.SessionID, n int64) *metapb.Response {
		return f.do(id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: f.ino("q"), Need: &metapb.Amount{Bytes: n}}}})
	}
	f.want(ask(f.session(), limit), wire.StatusOK)
	f.run("touch q/small")
	small, size := f.session(), int64(0)
	for ; ask(small, 1<<20).GetStatus() == 0; size += 1 << 20 {
		f.want(f.do(small, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: f.ino("q/small"), Size: size + 1<<20}}}), wire.StatusOK)
	}
	if size == 0 || size > 2*attr.Slack.Bytes {
		t.Errorf("the other session has written %d MiB beyond the limit", size>>20)
	}
}

func (f *fs) reserve(id rfs.SessionID, account uint64, bytes int64) *metapb.Response {
	return f.do(id, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: account, Need: &metapb.Amount{Bytes: bytes}}}})
}

// Commands that add bytes without a reservation leave the room alone that a session has reserved for its writes.
func TestReservedRoomIsTaken(t *testing.T) {
	const limit = 10 << 30
	for version, want := range map[placement.Version]wire.Status{placement.Version5: wire.StatusOK, placement.Version6: wire.StatusQuota} {
		for name, add := range map[string]func(*fs) wire.Status{
			"rename": func(f *fs) wire.Status { return f.run("rename half q/half") },
			"chown":  func(f *fs) wire.Status { return f.run("chown half 7") },
			"publish": func(f *fs) wire.Status {
				op := &metapb.Publish{Dir: f.ino("q"), Files: []*metapb.Published{{Path: []byte("half"), Size: limit / 2}}}
				op.Pack = uint64(f.do(f.id, &metapb.Command{Op: &metapb.Command_Publish{Publish: &metapb.Publish{}}}).GetOffset())
				return wire.Status(f.do(f.id, &metapb.Command{Op: &metapb.Command_Publish{Publish: op}}).GetBatch()[0].GetStatus())
			},
		} {
			for reserved, want := range map[int64]wire.Status{limit / 2: wire.StatusOK, limit/2 + 1: want} {
				f := newMachineAt(t, version).fs()
				f.run("mkdir q")
				f.quota("q", attr.Quota{Bytes: limit})
				f.setQuota(attr.UserAccount(7), &metapb.SetQuota{Limit: &metapb.Amount{Bytes: limit}})
				f.write("half", limit/2)
				writer := f.session()
				f.want(f.reserve(writer, f.ino("q"), reserved), wire.StatusOK)
				f.want(f.reserve(writer, uint64(attr.UserAccount(7)), reserved), wire.StatusOK)
				if got := add(f); got != want {
					t.Errorf("version %d: %s beside a reservation of %d bytes: %v, want %v", version, name, reserved, got, want)
				}
			}
		}
	}
}

// A session has written while the quota limited only files. It keeps no room from others when the quota gets a limit
// of bytes.
func TestALaterLimitOfBytes(t *testing.T) {
	f := newFS(t)
	f.run("mkdir q")
	f.quota("q", attr.Quota{Files: 100})
	f.want(f.reserve(f.session(), f.ino("q"), 1), wire.StatusOK)
	f.quota("q", attr.Quota{Files: 100, Bytes: 10 << 30})
	f.write("f", 1<<30)
	f.play("rename f q/f")
	f.want(f.reserve(f.id, f.ino("q"), 1<<30), wire.StatusOK)
}

// BenchmarkQuotas makes and writes files in a directory without a quota, beside many with one, and in one of those.
func BenchmarkQuotas(b *testing.B) {
	for _, x := range []struct {
		name   string
		quotas int
		in     string
		users  bool
	}{{"none", 0, "plain", false}, {"beside10000", 10_000, "plain", false}, {"in1of10000", 10_000, "q0", false}, {"ofUsers", 0, "plain", true}} {
		b.Run(x.name, func(b *testing.B) {
			f := newFS(b)
			f.run("mkdir plain")
			for i := range x.quotas {
				f.run(fmt.Sprint("mkdir q", i))
				f.quota(fmt.Sprint("q", i), attr.Quota{Bytes: 1 << 40, Files: 1 << 30})
			}
			if x.users {
				f.setQuota(attr.UserAccount(0), &metapb.SetQuota{Limit: attr.QuotaToPB(attr.Unlimited)})
				f.count()
			}
			dir := f.ino(x.in)
			for i := 0; b.Loop(); i++ {
				rep := f.do(f.id, &metapb.Command{Op: &metapb.Command_Create{Create: &metapb.Create{Parent: dir, Name: fmt.Append(nil, i), Mode: 0o644}}})
				f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: rep.GetAttr().GetInode(), Size: 1000}}})
			}
		})
	}
}

// BenchmarkCountStep counts entries of a directory that got a quota, as many as a command may.
func BenchmarkCountStep(b *testing.B) {
	f := newFS(b)
	f.run("mkdir q")
	for i := range 20 * countStep {
		f.run(fmt.Sprint("touch q/f", i))
	}
	dir, removed := rfs.InodeID(f.ino("q")), true
	for b.Loop() {
		if !f.count() {
			removed = !removed
			f.setQuota(dir, &metapb.SetQuota{Remove: removed})
			f.count()
		}
	}
}

func TestFullQuotas(t *testing.T) {
	f := newFS(t)
	for i, limit := range []int64{2, 4, 8, 0} {
		dir := fmt.Sprint("q", i)
		f.run("mkdir " + dir)
		f.quota(dir, attr.Quota{Files: limit})
		f.run("touch " + dir + "/f")
	}
	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_CreateJob{CreateJob: &metapb.CreateJob{Name: "4711", Files: 1}}}), wire.StatusOK)
	var got []string
	for _, a := range f.s.FullQuotas(0.5, 3) {
		got = append(got, fmt.Sprint(a.Name(), " ", a.Full()))
	}
	want := []string{"directory " + rfs.InodeID(f.ino("q0")).String() + " 1", "/jobs/4711 1", "directory " + rfs.InodeID(f.ino("q1")).String() + " 0.5"}
	if !slices.Equal(got, want) || len(f.s.FullQuotas(0.5, 1)) != 1 {
		t.Errorf("%q, want %q", got, want)
	}
}

// Bytes that a truncation cuts off are no room for others until the writers of the file have heard of it.
func TestCutOffBytesCountUntilWritersKnow(t *testing.T) {
	f := newFS(t)
	f.run("mkdir q")
	const limit = 10 << 30
	f.quota("q", attr.Quota{Bytes: limit})
	f.run("touch q/f")
	ino, writer, other := f.ino("q/f"), f.session(), f.session()
	f.want(f.do(writer, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: ino, Mode: uint32(attr.OpenWrite)}}}), wire.StatusOK)
	commit := func(size int64, want wire.Status) {
		t.Helper()
		f.want(f.do(writer, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: ino, Size: size}}}), want)
	}
	reserve := func(n int64, want wire.Status) {
		t.Helper()
		f.want(f.do(other, &metapb.Command{Op: &metapb.Command_Reserve{Reserve: &metapb.Reserve{Account: f.ino("q"), Need: &metapb.Amount{Bytes: n}}}}), want)
	}
	commit(limit, wire.StatusOK)
	size, tag := int64(0), rfs.Tag{HLC: 1, Session: other, Seq: 1}
	rep := f.do(other, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: &metapb.Setattr{Inode: ino, Size: &size, Tag: attr.TagToPB(tag)}}})
	f.want(rep, wire.StatusOK)
	reserve(limit, wire.StatusQuota)
	metatest.OK(t, f.s.OpenHalf(f.s.half)) // as after a restart
	reserve(limit, wire.StatusQuota)
	for _, tr := range rep.GetAttr().GetTrims() {
		f.want(f.do(other, &metapb.Command{Op: &metapb.Command_TrimDone{TrimDone: &metapb.TrimDone{Inode: ino, Tag: tr.GetTag()}}}), wire.StatusOK)
	}
	reserve(limit, wire.StatusOK)
	f.checkCounters()
}

func TestANewQuotaTakesNoFileOutOfASnapshot(t *testing.T) {
	f := newFS(t)
	for _, line := range []string{"mkdir a", "mkdir b", "touch a/x", "link a/x b/y"} {
		f.run(line)
	}
	counted := func(dir string) {
		for f.quota(dir, attr.Quota{}); f.count(); {
		}
	}
	counted("a")
	owner := user{fs: f, dir: f.ino("a")}
	tag := owner.snapshot("s")
	if counted("b"); treeIn(owner, tag)["x"] == 0 {
		t.Error("the snapshot has lost the file")
	}
}
