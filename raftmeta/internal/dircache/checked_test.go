package dircache_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// A file that has come in the place of a checked one is not removed, moved or replaced, in a directory that is
// delegated and in one that is not.
func TestOnlyWhatWasCheckedIsRemoved(t *testing.T) { synctest.Test(t, testOnlyWhatWasCheckedIsRemoved) }

func testOnlyWhatWasCheckedIsRemoved(t *testing.T) {
	c := began(t, 1, nil)
	a, delegated := c.delegated()
	shared := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), rfs.RootInode, "shared", 0o777, 0, 0)).Inode
	for _, dir := range []rfs.InodeID{delegated, shared} {
		file := func(name string) rfs.InodeID {
			return metatest.Must[attr.Attr](t)(a.Mknod(c.Ctx(), dir, name, attr.MknodSpec{Mode: attr.TypeFile})).Inode
		}
		was := file("f")
		metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, "f"))
		is, mine := file("f"), file("mine")
		stale := func(what string, err error) {
			t.Helper()
			if !errors.Is(err, rfs.ErrStale) {
				t.Errorf("%s: %v", what, err)
			}
		}
		_, err := a.Unlink(session.WithChecked(c.Ctx(), session.Checked{Inode: was}), dir, "f")
		stale("unlink", err)
		// The name was changed after the check.
		late := &metapb.Unlink{Parent: uint64(dir), Name: []byte("f"), Inode: uint64(was)}
		if _, done := a.names.RemoveHere(&metapb.Command{Op: &metapb.Command_Unlink{Unlink: late}}); done {
			t.Error("removed here, and the service will refuse it")
		}
		stale("rename over it", a.Rename(session.WithChecked(c.Ctx(), session.Checked{Inode: mine, New: was}), dir, "mine", dir, "f", 0))
		stale("rename of it", a.Rename(session.WithChecked(c.Ctx(), session.Checked{Inode: was}), dir, "f", dir, "g", 0))
		stale("rename over what is gone", a.Rename(session.WithChecked(c.Ctx(), session.Checked{New: was}), dir, "mine", dir, "none", 0))
		if at := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, "f")); at.Inode != is {
			t.Errorf("f is %v, want %v", at.Inode, is)
		}
		if err := a.Rename(session.WithChecked(c.Ctx(), session.Checked{Inode: mine, New: is}), dir, "mine", dir, "f", 0); err != nil {
			t.Error(err)
		}
		metatest.Must[attr.Attr](t)(a.Unlink(session.WithChecked(c.Ctx(), session.Checked{Inode: mine}), dir, "f"))
	}
}
