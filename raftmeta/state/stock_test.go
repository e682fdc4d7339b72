package state

import (
	"crypto/sha256"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

// wanted is a file of a content. Contents below 1 000 are packed, and each is as long as it says.
func wanted(name string, content int64) *metapb.Wanted {
	sum := sha256.Sum256(fmt.Append(nil, content))
	return &metapb.Wanted{Name: []byte(name), Size: content, Sum: sum[:], Mode: 0o4644, Mtime: 7}
}

// store writes a file of the user, and records its hash as a mount does.
func (u user) store(name string, content int64) {
	u.t.Helper()
	op := &metapb.Create{Parent: u.dir, Name: []byte(name), Mode: 0o644, Uid: u.caller.GetUid(), Open: uint32(attr.OpenWrite)}
	if content < 1000 {
		op.Open, op.Commit = 0, &metapb.Commit{Size: content, Written: &content, Place: &metapb.Place{Pack: uint64(attr.PackOf(rfs.InodeID(1<<20 + u.index))), Offset: 1 << 20}}
	}
	ino := u.want(u.do(u.id, &metapb.Command{Op: &metapb.Command_Create{Create: op}}), wire.StatusOK).GetAttr().GetInode()
	if op.Open != 0 {
		u.shut(ino, attr.OpenWrite, content)
	}
	u.recordHash(&metapb.Recorded{Inode: ino, Stamp: u.stampOf(ino), Sum: wanted(name, content).GetSum()})
}

func (u user) add(name string, content int64, keep bool) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_AddStock{AddStock: &metapb.AddStock{All: []*metapb.Wanted{wanted(name, content)}, Keep: keep}}})
}

// stage is a first stage-in.
func (u user) stage(name string, content int64) {
	u.t.Helper()
	u.store(name, content)
	u.wantOutcomes(u.add(name, content, true), "ok")
}

func (u user) take(all ...*metapb.Wanted) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_TakeStock{TakeStock: &metapb.TakeStock{All: all}}})
}

func (u user) findStock(all ...*metapb.Wanted) *metapb.Response {
	return u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_FindStock{FindStock: &metapb.FindStock{All: all}}})
}

// wantStock checks that the searches by size and by hash, and a take, all find a content or do not.
func (u user) wantStock(content int64, has bool) {
	u.t.Helper()
	want, w := map[bool]string{true: "ok", false: "not found"}[has], wanted("taken", content)
	u.wantOutcomes(u.findStock(&metapb.Wanted{Size: content}, w), want+", "+want)
	if u.wantOutcomes(u.take(w), want); has {
		u.want(u.do(u.id, &metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: u.dir, Name: w.GetName()}}}), wire.StatusOK)
	}
}

func (f *fs) setStock(op *metapb.SetStock) *metapb.Response {
	return f.do(0, &metapb.Command{Op: &metapb.Command_SetStock{SetStock: op}})
}

// stockUsers returns the users 1 and 2, each in a directory of its own.
func stockUsers(f *fs) (a, b user) {
	f.play("mkdir a; chown a 1; mkdir b; chown b 2")
	return f.admin().as(1).in("a"), f.admin().as(2).in("b")
}

// bytesOf returns where the bytes of a file lie.
func (f *fs) bytesOf(path string) []attr.Extent {
	v := f.s.View()
	defer v.Close()
	n := metatest.Must[*Inode](f.t)(v.node(rfs.InodeID(f.ino(path))))
	all, _, err := v.content(n, 0, n.Size, cloneStep)
	metatest.OK(f.t, err)
	return all
}

func (f *fs) isPurged(object rfs.InodeID) bool {
	queue, _, err := f.s.Queued(0, 1<<20)
	metatest.OK(f.t, err)
	for _, p := range queue {
		if p.Inode == object {
			return true
		}
	}
	return false
}

func TestAKeptCopyOutlastsItsFileUntilItsTimeIsOver(t *testing.T) {
	for _, content := range []int64{10, 1 << 30} {
		f := newFS(t)
		a, b := stockUsers(f)
		f.want(f.setStock(&metapb.SetStock{Keep: new(day)}), wire.StatusOK)
		f.limit(a.dir, 0)
		a.wantStock(content, false)
		a.stage("f", content)
		had, staged := f.bytesOf("a/f"), f.clock+day/2
		f.play("truncate a/f; unlink a/f")
		if f.wait(day); f.s.usedBy(rfs.InodeID(a.dir)).Bytes+f.s.usedBy(attr.UserAccount(1)).Bytes != 0 || f.s.InStock() != (attr.Quota{Bytes: content, Files: 1}) {
			t.Errorf("the quota has %v, the stock %v", f.s.usedBy(rfs.InodeID(a.dir)), f.s.InStock())
		}
		b.wantStock(content, false)
		f.admin().wantScan(theTrash, "")

		f.wantOutcomes(a.take(wanted("g", content), wanted("g", content), wanted("../g", content), wanted("h", content+1)), "ok, exists, invalid, not found")
		x := f.stat("a/g").GetAttr()
		if x.GetMode() != attr.TypeFile|0o644 || x.GetUid() != 1 || x.GetGid() != 1 || x.GetMtime() != 7 || !reflect.DeepEqual(f.bytesOf("a/g"), had) || (x.GetPlace() != nil) != (content < 1000) ||
			f.s.usedBy(rfs.InodeID(a.dir)).Bytes != content || a.in("a").listHashes(&metapb.ListHashes{}).GetSubtree().GetHashed()[0].GetSum() == nil {
			t.Errorf("the clone is %v, with the bytes %v of %v", x, f.bytesOf("a/g"), had)
		}
		f.play("unlink a/g")
		if f.freeTrash(uint64(attr.StockAccount), staged, 0); f.isPurged(had[0].Object) || f.s.InStock().Files != 1 {
			t.Errorf("the take has not made the copy young: %v", f.s.InStock())
		}
		if f.freeTrash(uint64(attr.StockAccount), f.clock+day, 0); !f.isPurged(had[0].Object) {
			t.Error("the bytes outlast the copy")
		}
		f.wait(day)
		a.wantStock(content, false)
		if a.stage("again", content); f.s.InStock().Files != 1 {
			t.Error("an empty stock has lost its setting")
		}
	}
}

func TestAFileIsInTheStockOfItsOwnerWhileItIsUnchanged(t *testing.T) {
	for story, want := range map[string][2]bool{
		"rename a/f b/f; chmod b/f 0": {true, false},
		"open a/f":                    {true, false},
		"openw a/f":                   {false, false},
		"truncate a/f":                {false, false},
		"unlink a/f":                  {false, false},
		"chown a/f 2":                 {false, true},
	} {
		t.Run(story, func(t *testing.T) {
			f := newFS(t)
			a, b := stockUsers(f)
			a.stage("f", 5000)
			f.play(story)
			a.wantStock(5000, want[0])
			b.wantStock(5000, want[1])
		})
	}
}

func TestPublicFilesAreThoseThatEverybodyMayRead(t *testing.T) {
	for story, want := range map[string]bool{
		"rename p/d p/e":                  true,
		"link p/d/f p/g":                  true,
		"chmod p/d/f 640":                 false,
		"chmod p/d 711":                   false,
		"chmod p 750":                     false,
		"rename p/d d":                    false,
		"unlink p/d/f":                    false, // the trash has it
		"link p/d/f hidden; unlink p/d/f": false,
	} {
		t.Run(story, func(t *testing.T) {
			f := newFS(t)
			a, _ := stockUsers(f)
			f.play("mkdir p; mkdir p/d")
			f.admin().setTrash(day)
			d := f.admin().in("p/d")
			d.store("f", 5000)
			f.wantOutcomes(d.add("f", 5000, false), "access denied")
			f.want(f.setStock(&metapb.SetStock{Public: []uint64{f.ino("p")}}), wire.StatusOK)
			f.wantOutcomes(d.add("f", 5000, false), "ok")
			f.play(story)
			a.wantStock(5000, want)
		})
	}
	f := newFS(t)
	a, b := stockUsers(f)
	f.want(f.setStock(&metapb.SetStock{Public: []uint64{b.dir}}), wire.StatusOK)
	b.store("later", 10)
	b.store("other", 11)
	a.wantStock(10, true)
	if got := f.query(&metapb.Query{Op: &metapb.Query_GetStock{GetStock: &metapb.GetStock{}}}).GetStock().GetPublic(); fmt.Sprintf("%s", got) != "[/b]" {
		t.Errorf("%s are public", got)
	}
	f.want(f.setStock(&metapb.SetStock{Private: []uint64{b.dir}}), wire.StatusOK)
	f.want(f.setStock(&metapb.SetStock{Private: []uint64{b.dir}}), wire.StatusNotFound)
	f.want(f.setStock(&metapb.SetStock{Public: []uint64{f.ino("b/later")}}), wire.StatusNotDir)
	a.wantStock(11, false)
}

func TestWhatTheStockRefuses(t *testing.T) {
	f := newFS(t)
	a, b := stockUsers(f)
	f.want(f.setStock(&metapb.SetStock{Keep: new(-day)}), wire.StatusInvalid)
	f.want(f.setStock(&metapb.SetStock{Keep: new(day)}), wire.StatusOK)
	a.store("f", 5000)
	f.wantOutcomes(a.add("f", 6000, true), "not found") // the caller's word for the hash counts for nothing
	f.wantOutcomes(b.in("a").add("f", 5000, true), "not found")
	forged := wanted("g", 5000)
	forged.Sum[31]++
	f.wantOutcomes(a.take(forged), "not found")
	f.want(a.take(&metapb.Wanted{Name: []byte("g"), Size: 5000}), wire.StatusInvalid)
	f.want(a.findStock(make([]*metapb.Wanted, attr.MaxWanted+1)...), wire.StatusInvalid)
	f.want(a.in("b").take(wanted("g", 5000)), wire.StatusAccess)
	if f.s.InStock().Files != 0 {
		t.Errorf("%v is kept", f.s.InStock())
	}

	f.want(f.do(0, &metapb.Command{Op: &metapb.Command_SetQuota{SetQuota: &metapb.SetQuota{Inode: uint64(attr.UserAccount(1)), Limit: &metapb.Amount{Bytes: 12_000}}}}), wire.StatusOK)
	f.limit(a.dir, 0)
	f.wantOutcomes(a.take(wanted("g", 5000), wanted("h", 5000)), "ok, quota exceeded")

	pool := f.do(0, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{Name: "q", Scheme: "replica:2", Slots: 8}}}).GetPool()
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_SetLayout{SetLayout: &metapb.SetLayout{Inode: a.dir, Pool: pool}}}), wire.StatusOK)
	a.wantStock(5000, false)

	if f.delegate("a", true); a.take(wanted("h", 5000)).GetDelegated() != a.dir {
		t.Error("a take recalls nothing")
	}
	old := newMachineAt(t, placement.Version5).fs()
	old.want(old.admin().findStock(), wire.StatusUnsupported)
}

func TestAPackWithSharedPlacesIsNotRewritten(t *testing.T) {
	f := newFS(t)
	a, _ := stockUsers(f)
	if a.store("f", 10); f.s.packs.sparse != 1 {
		t.Fatal("the pack is not sparse")
	}
	if a.wantStock(10, true); f.s.packs.sparse != 0 {
		t.Error("the pack is still to be rewritten")
	}
}

// Whatever happens to files, kept copies, the trash and snapshots, a clone has bytes of its content that are not
// deleted, and nothing is left in the end.
func TestTheStockAtRandom(t *testing.T) {
	rnd, f := metatest.Seeded(t), newFS(t)
	a, b := stockUsers(f)
	root, contents, taken := f.admin(), map[rfs.InodeID]int64{}, 0
	root.setTrash(day)
	for i := range 400 {
		k, name, content := rnd.IntN(2), fmt.Sprint(rnd.IntN(4)), []int64{10, 11, 5000, 5001}[rnd.IntN(4)]
		u, path := []user{a, b}[k], "ab"[k:k+1]+"/"+name
		switch there, step := f.ino(path) != 0, rnd.IntN(12); {
		case step == 0:
			f.want(f.setStock(&metapb.SetStock{Keep: new(rnd.Int64N(3) * day), Public: []uint64{a.dir}[:k]}), wire.StatusOK)
		case step == 1:
			f.freeTrash(uint64([]rfs.InodeID{attr.StockAccount, rfs.RootInode}[k]), 1<<62, content)
		case step == 2 && root.removeSnapshot("s").GetStatus() != 0:
			root.snapshot("s")
		case step == 2:
			for root.dropVersions() {
			}
		case there && step < 5:
			f.play("openw " + path)
			f.shut(f.ino(path), attr.OpenWrite, 0)
		case there:
			f.play([]string{"", "", "truncate " + path + ";"}[step%3] + "unlink " + path)
		case step < 6:
			u.stage(name, content)
			contents[f.bytesOf(path)[0].Object] = content
		case outcomes(u.take(wanted(name, content))) == "ok":
			all := f.bytesOf(path)
			if taken++; len(all) != 1 || all[0].Len != content || contents[all[0].Object] != content || f.isPurged(all[0].Object) {
				t.Fatalf("step %d: %s of the content %d has the bytes %v", i, path, content, all)
			}
		}
	}
	if f.check(); taken < 10 || !reflect.DeepEqual(f.replayed(), f.pairs()) {
		t.Fatalf("%d files were taken, or the same commands in one batch give other keys", taken)
	}
	for _, h := range root.scan(everything)[1:] {
		f.run("unlink " + h.path)
	}
	for root.removeSnapshot("s"); root.dropVersions() || f.s.InTrash().Files > 0; {
		f.freeTrash(uint64(attr.StockAccount), 1<<62, 0)
		f.freeTrash(root.dir, 1<<62, 0)
	}
	for k := range f.pairs() {
		if strings.IndexByte("ImXOpTEV", k[0]) >= 0 {
			t.Errorf("key %q is left", k)
		}
	}
	for object := range contents {
		if !f.isPurged(object) {
			t.Errorf("%v is not deleted", object)
		}
	}
	if n := f.s.Summary().Counters.Inodes; n != 3 {
		t.Errorf("%d inodes are counted", n)
	}
}

func TestACopyThatIsKeptAfterAForfeitIsNotInDoubt(t *testing.T) {
	f := newFS(t)
	a, _ := stockUsers(f)
	f.want(f.setStock(&metapb.SetStock{Keep: new(int64(1e15))}), wire.StatusOK)
	f.write("old", 1)
	for stripe := range uint32(len(f.s.Map().Pools[0].Slots)) {
		f.forfeit("old", stripe)
	}
	a.stage("f", 10)
	f.play("unlink a/f")
	a.wantStock(10, true)
}
