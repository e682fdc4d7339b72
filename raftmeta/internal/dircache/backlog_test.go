package dircache

import (
	"errors"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
)

// A change that was not reported because the session is lost gives that error, not a stale file's.
func TestSettleOfALostSession(t *testing.T) {
	q := newBacklog(trace.NewClient())
	q.begin()
	q.add(deferred{on: concerns{1, 1, 2}})
	q.answered(q.next(), nil, rfs.ErrSessionLost)
	if err := q.Flush(t.Context(), 2); !errors.Is(err, rfs.ErrSessionLost) {
		t.Error(err)
	}
}

// A refused change fails the calls about its own inodes only, though both name inode 0 for "none".
func TestARefusalConcernsItsOwnInodes(t *testing.T) {
	q := newBacklog(trace.NewClient())
	q.begin()
	q.add(deferred{on: concerns{1, 0, 2}})
	q.answered(q.next(), nil, rfs.ErrStale)
	if own, other := q.Flush(t.Context(), 2, 0), q.Flush(t.Context(), 3, 0); !errors.Is(own, rfs.ErrStale) || other != nil {
		t.Errorf("its own inode: %v; another: %v", own, other)
	}
}

// The backlog forgets inodes whose changes are reported, also if new changes always come.
func TestLaterForgets(t *testing.T) {
	q := newBacklog(trace.NewClient())
	q.begin()
	for ino := range rfs.InodeID(100) {
		q.add(deferred{on: concerns{1, 0, 10 + ino}})
	}
	q.answered(q.ops[:99], nil, nil)
	if len(q.last) != 2 || q.last[1] != 100 {
		t.Errorf("remembered %v", q.last)
	}
}

// Changes of a new file merge into the command that makes it, unless the order counts.
func TestChangesMerge(t *testing.T) {
	const dir, a, b = 1, 100, 101
	change := func(ino rfs.InodeID, cmd *metapb.Command) deferred {
		return deferred{cmd: cmd, on: concerns{dir, dir, ino}, merges: true}
	}
	create := func(ino rfs.InodeID, name string) deferred {
		op := &metapb.Create{Parent: dir, Name: []byte(name), Made: &metapb.Made{Inode: uint64(ino)}}
		return change(ino, &metapb.Command{Op: &metapb.Command_Create{Create: op}})
	}
	set := func(ino rfs.InodeID, op *metapb.Setattr) deferred {
		return change(ino, &metapb.Command{Op: &metapb.Command_Setattr{Setattr: op}})
	}
	xattr := change(a, &metapb.Command{Op: &metapb.Command_Setxattr{Setxattr: &metapb.Setxattr{Name: []byte("user.a")}}})
	rename := func(ino rfs.InodeID, from, to string) deferred {
		op := &metapb.Rename{Parent: dir, NewParent: dir, Name: []byte(from), NewName: []byte(to)}
		return change(ino, &metapb.Command{Op: &metapb.Command_Rename{Rename: op}})
	}
	unlink := func(ino rfs.InodeID, name string) deferred {
		return change(ino, &metapb.Command{Op: &metapb.Command_Unlink{Unlink: &metapb.Unlink{Parent: dir, Name: []byte(name)}}})
	}
	for _, x := range []struct {
		what   string
		ops    []deferred
		merged []int // to each command
	}{
		{"times, attributes and the last name", []deferred{create(a, "part"), set(a, &metapb.Setattr{Mtime: new(int64)}), xattr, rename(a, "part", "a")}, []int{3, 0}},
		{"a name does not overtake those of a later file", []deferred{create(a, "1"), create(b, "2"), rename(b, "2", "b"), rename(a, "1", "a")}, []int{0, 1, 0, 0}},
		{"the directory's time is told between", []deferred{create(a, "1"), rename(a, "1", "a"), create(b, "2"), rename(b, "2", "b")}, []int{1, 0, 1, 0}},
		{"a size", []deferred{create(a, "a"), set(a, &metapb.Setattr{Size: new(int64)}), xattr}, []int{0, 0, 0}},
		{"a name that was taken", []deferred{create(a, "1"), unlink(b, "b"), rename(a, "1", "b")}, []int{0, 0, 0}},
		{"a name that was free", []deferred{unlink(b, "b"), create(a, "1"), rename(a, "1", "b")}, []int{0, 1, 0}},
		{"a name that another new file had", []deferred{create(a, "1"), create(b, "b"), rename(b, "b", "c"), rename(a, "1", "b")}, []int{0, 1, 0, 0}},
	} {
		q := newBacklog(trace.NewClient())
		q.begin()
		for _, d := range x.ops {
			q.add(d)
		}
		var merged []int
		for _, op := range q.next() {
			merged = append(merged, len(op.cmd.GetCreate().GetThen()))
		}
		if !slices.Equal(merged, x.merged) {
			t.Errorf("%s: so many changes have merged into the commands: %v, want %v", x.what, merged, x.merged)
		}
	}
}
