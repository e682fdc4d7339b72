package state

import (
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"strings"
	"testing"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/transport/wire"
)

func (u user) beginSnapshot(name string) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_CreateSnapshot{CreateSnapshot: &metapb.CreateSnapshot{Name: []byte(name)}}})
}

// endPause does for the user's directory what the leader does once nobody is left.
func (u user) endPause() {
	op := &metapb.EndPause{Object: u.dir, Index: u.s.pauses.all[rfs.InodeID(u.dir)].GetIndex()}
	u.want(u.do(0, &metapb.Command{Op: &metapb.Command_EndPause{EndPause: op}}), wire.StatusOK)
}

// snapshot returns the tag of a new one.
func (u user) snapshot(name string) uint32 {
	tag := u.want(u.beginSnapshot(name), wire.StatusOK).GetSubtree().GetSnapshot().GetTag()
	u.endPause()
	u.do(0, &metapb.Command{Op: &metapb.Command_SnapshotsSynced{SnapshotsSynced: &metapb.SnapshotsSynced{Tags: []uint32{tag}}}})
	return tag
}

func (u user) removeSnapshot(name string) *metapb.Response {
	return u.change(&metapb.SubtreeCommand{Op: &metapb.SubtreeCommand_RemoveSnapshot{RemoveSnapshot: &metapb.RemoveSnapshot{Name: []byte(name)}}})
}

// dropVersions takes one step, and reports whether there was one to take.
func (u user) dropVersions() bool {
	removing := slices.ContainsFunc(u.s.catalog.sets[rfs.InodeID(u.dir)].GetAll(), (*metapb.Snapshot).GetRemoved)
	u.do(0, &metapb.Command{Op: &metapb.Command_DropVersions{DropVersions: &metapb.DropVersions{Account: u.dir}}})
	return removing
}

// treeIn is treeOf for a snapshot. It lists two names at a time.
func treeIn(u user, tag uint32) map[string]uint64 {
	tree := map[string]uint64{"": u.dir}
	for dirs := []string{""}; len(dirs) > 0; dirs = dirs[1:] {
		for op, more := (&metapb.Readdir{Inode: tree[dirs[0]], Limit: 2}), true; more; {
			rep := u.want(u.query(&metapb.Query{Snapshot: tag, Op: &metapb.Query_Readdir{Readdir: op}}), wire.StatusOK)
			for _, e := range rep.GetEntries() {
				name := path.Join(dirs[0], string(e.GetName()))
				found := u.query(&metapb.Query{Snapshot: tag, Op: &metapb.Query_Lookup{Lookup: &metapb.Lookup{Parent: op.GetInode(), Name: e.GetName()}}})
				if tree[name], op.Cookie = found.GetAttr().GetInode(), e.GetCookie(); e.GetType() == attr.TypeDir {
					dirs = append(dirs, name)
				}
			}
			more = !rep.GetEof()
		}
	}
	return tree
}

func (u user) diff(from, to string) (lines []string) {
	for op := (&metapb.Diff{From: []byte(from), To: []byte(to)}); ; {
		rep := u.want(u.ask(&metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_Diff{Diff: op}}), wire.StatusOK).GetSubtree()
		for _, d := range rep.GetDifferences() {
			lines = append(lines, fmt.Sprint(d.GetKind(), " ", string(d.GetPath())))
		}
		if op.Cursor = rep.GetNext(); op.Cursor == nil {
			slices.Sort(lines)
			return lines
		}
	}
}

// missing returns a line for each entry of one tree that the other lacks. A directory that has moved keeps its
// entries.
func missing(kind string, of, in map[string]uint64) (lines []string) {
	entry := func(tree map[string]uint64, name string) string {
		dir, last := path.Split(name)
		return fmt.Sprint(tree[strings.TrimSuffix(dir, "/")], " ", last, " ", tree[name])
	}
	has := map[string]bool{}
	for name := range in {
		has[entry(in, name)] = true
	}
	for name := range of {
		if !has[entry(of, name)] {
			lines = append(lines, kind+" "+name)
		}
	}
	return lines
}

// Random changes of names, with a trash, while snapshots come and go. Each keeps its tree, and a diff has just the
// entries that differ. The state does not depend on how the commands are batched. When the snapshots are removed, none
// of their keys is left.
func TestSnapshotsOfNamesAtRandom(t *testing.T) {
	rnd, f := metatest.Seeded(t), newFS(t)
	u := f.admin()
	u.setTrash(day)
	u.bytes = 64
	trees, tags := map[string]map[string]uint64{}, map[string]uint32{}
	for i := range testseed.Steps(30, 99) {
		shuffle(f, rnd, rnd.IntN(40))
		name := fmt.Sprintf("%02d", i)
		trees[name], tags[name] = treeOf(u), u.snapshot(name)
		shuffle(f, rnd, rnd.IntN(10))
		names := slices.Sorted(maps.Keys(trees))
		if old := names[rnd.IntN(len(names))]; len(names) > 4 {
			u.want(u.removeSnapshot(old), wire.StatusOK)
			delete(trees, old)
			shuffle(f, rnd, rnd.IntN(10))
			names = slices.Sorted(maps.Keys(trees))
		}
		for u.dropVersions() {
		}
		for j, name := range names {
			if got := treeIn(u, tags[name]); !maps.Equal(got, trees[name]) {
				t.Fatalf("snapshot %s has\n%v, and had\n%v", name, got, trees[name])
			}
			to, after := "", treeOf(u)
			if later := names[j+rnd.IntN(len(names)-j)]; later != name {
				to, after = later, trees[later]
			}
			want := append(missing("ADDED", after, trees[name]), missing("REMOVED", trees[name], after)...)
			if slices.Sort(want); !slices.Equal(u.diff(name, to), want) {
				t.Fatalf("the diff from %s to %q is\n%q, want\n%q", name, to, u.diff(name, to), want)
			}
		}
	}
	f.check()
	if !reflect.DeepEqual(f.replayed(), f.pairs()) {
		t.Fatal("the same commands in one batch give other keys")
	}
	for name := range trees {
		u.removeSnapshot(name)
	}
	for u.dropVersions() {
	}
	for k := range f.pairs() {
		if strings.IndexByte("HVWPOQX", k[0]) >= 0 {
			t.Fatalf("key %q is left", k)
		}
	}
}

// Only the owner makes and removes snapshots. A diff shows a user what the permissions of its two moments let that
// user list.
func TestSnapshotsOfUsers(t *testing.T) {
	f := newFS(t)
	f.play("mkdir p; mkdir p/open; mkdir p/closed; touch p/open/gone; touch p/open/file; touch p/closed/gone; chmod p 755; chmod p/open 755; chmod p/closed 700")
	u := f.admin().in("p")
	f.want(u.beginSnapshot("s"), wire.StatusInvalid)
	f.limit(u.dir, 0)
	f.want(u.as(5).beginSnapshot("s"), wire.StatusPermission)
	f.want(u.beginSnapshot("a/b"), wire.StatusInvalid)
	u.snapshot("s")
	f.want(u.beginSnapshot("s"), wire.StatusExist)
	f.want(u.as(5).removeSnapshot("s"), wire.StatusPermission)
	f.play("unlink p/open/gone; unlink p/closed/gone; chmod p/open/file 600; chmod p/closed 755; touch p/closed/new")
	for _, c := range []struct {
		user
		want string
	}{
		{u, "ADDED closed/new, ATTRIBUTES closed, ATTRIBUTES open/file, REMOVED closed/gone, REMOVED open/gone"},
		{u.as(5), "ADDED closed/new, ATTRIBUTES closed, ATTRIBUTES open/file, REMOVED open/gone"},
		{u.in("p/open"), "ATTRIBUTES file, REMOVED gone"},
	} {
		if got := strings.Join(c.diff("s", ""), ", "); got != c.want {
			t.Errorf("the diff of %v is %s", c.caller, got)
		}
	}
}

// A pause keeps new writers and delegations from its account, and from nothing else. A writer's next open gives its
// file a new object.
func TestAPauseKeepsWritersAway(t *testing.T) {
	f := newFS(t)
	f.play("mkdir p; mkdir q")
	u := f.admin().in("p")
	f.limit(u.dir, 0)
	f.play("create p/f; touch q/f")
	ino := f.ino("p/f")
	open := func(ino uint64, mode attr.OpenMode) *metapb.Response {
		return f.do(f.id, &metapb.Command{Op: &metapb.Command_Open{Open: &metapb.Open{Inode: ino, Mode: uint32(mode)}}})
	}
	isOver := func() bool {
		all, _, err := f.s.Drains(new(Homes))
		metatest.OK(t, err)
		return all[0].IsOver()
	}
	f.do(f.id, &metapb.Command{Op: &metapb.Command_Commit{Commit: &metapb.Commit{Inode: ino, Size: 100, Stripes: new(uint32(1))}}})
	f.want(u.beginSnapshot("s"), wire.StatusOK)
	if open(ino, attr.OpenRead).GetPaused() != u.dir || open(f.ino("q/f"), attr.OpenWrite).GetPaused() != 0 || isOver() {
		t.Error("the pause does not cover just the writers of its account")
	}
	f.want(f.do(f.id, &metapb.Command{Op: &metapb.Command_Delegate{Delegate: &metapb.Delegate{Inode: u.dir}}}), wire.StatusWouldBlock)
	yield := func(at uint64) {
		f.do(f.id, &metapb.Command{Op: &metapb.Command_RecallDone{RecallDone: &metapb.RecallDone{Inode: ino, At: at, Yielded: true}}})
	}
	if yield(attr.InitIndex); isOver() {
		t.Error("the answer for an earlier pause counts")
	}
	if yield(f.index); !isOver() {
		t.Fatal("a writer is left")
	}
	u.endPause()
	if a := attr.FromPB(open(ino, attr.OpenRead).GetAttr()); a.Object() == a.Inode || a.Shared.Bytes != 100 {
		t.Errorf("the writer goes on with %+v", a.Shared)
	}
}

func TestValuesOfSharedBytes(t *testing.T) {
	n := &Inode{Attr: attr.Attr{Inode: 5, Shared: attr.Shared{Object: 2, Bytes: 3, Version: 4}}, ext: extension{content: 1}}
	x := attr.Extent{Off: 6, Len: 1, Object: 2, Start: 3, At: 4, Whole: true}
	o := &object{refs: 1, size: 2, stored: 7, live: 3, layout: goldenLayout, stripes: 4, holders: []versionHolder{{account: 5, refs: 6}}}
	k := reader{half: HalfA}.extentKey(5, x.End())
	for want, got := range map[string][]byte{
		"02c0" + "0100000000000000" + "0200000000000000" + "0300000000000000" + "0400000000000000":                                                                n.encode()[:34],
		"01" + "0100000000000000" + "0200000000000000" + "03000000" + "0400000000000000" + "01":                                                                   encodeExtent(x),
		"0101000000" + "0200000000000000" + "0700000000000000" + "0300000000000000" + "02010402060504030000100000000200" + "04" + "0500000000000000" + "06000000": o.encode(),
		"4156" + "0000000000000008" + "58" + "0000000000000005" + "0000000000000007" + "00" + "0000000000000009":                                                  versionKey(HalfA, moment{8, 9}, k[1:]),
	} {
		if fmt.Sprintf("%x", got) != want {
			t.Errorf("got %x, want %s", got, want)
		}
	}
	back := metatest.Must[*Inode](t)(decodeNode(5, n.encode()))
	if back.Shared != n.Shared || back.ext != n.ext || metatest.Must[attr.Extent](t)(decodeExtent(k[2:], encodeExtent(x))) != x ||
		!reflect.DeepEqual(metatest.Must[*object](t)(decodeObject(o.encode())), o) {
		t.Error("a value reads as another")
	}
}
