package dircache_test

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// A session works alone in a directory that is larger than its memory for names. It asks for those that it has
// forgotten, and seldom for new ones.
func TestMoreNamesThanFit(t *testing.T) { synctest.Test(t, testMoreNamesThanFit) }

func testMoreNamesThanFit(t *testing.T) {
	const room, files = 1500, 12000
	c := began(t, 1, nil)
	a, asked := c.reader(attr.Events{}, func(cfg *session.Config) { cfg.Names = room })
	metatest.Must[*placement.Map](t)(a.RefreshMap(c.Ctx()))
	dir := metatest.Must[attr.Attr](t)(a.Mkdir(c.Ctx(), rfs.RootInode, "large", 0o755, 0, 0)).Inode
	made := map[int]rfs.InodeID{}
	fill := func(from, to int) {
		t.Helper()
		before := asked.Load()
		for i := from; i < to; i++ {
			made[i] = metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, fmt.Sprint("f", i), attr.CreateSpec{Excl: true})).Attr.Inode
			if i%1000 == 0 { // the service hears of them in time
				metatest.OK(t, a.Settle(c.Ctx(), dir))
			}
		}
		if n := asked.Load() - before; n > int64(to-from)/5 {
			t.Errorf("%d requests to make %d files", n, to-from)
		}
	}
	fill(0, files/2)
	if n := a.names.NamesIn(dir); n > room {
		t.Errorf("the session keeps %d names, want %d at most", n, room)
	}

	// The next session finds the directory large. It gets to know which names are free.
	metatest.OK(t, a.CloseSession(c.Ctx()))
	metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "again", attr.Events{}))
	c.Eventually("a filter of the names", func() bool {
		i := len(made)
		made[i] = metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), dir, fmt.Sprint("f", i), attr.CreateSpec{Excl: true})).Attr.Inode
		return a.names.KnowsFreeNames(dir)
	})
	fill(len(made), files)

	for i := 0; i < files; i += 7 {
		name := fmt.Sprint("f", i)
		if _, err := a.Create(c.Ctx(), dir, name, attr.CreateSpec{Excl: true}); !errors.Is(err, rfs.ErrExist) {
			t.Fatalf("%s is made again: %v", name, err)
		}
		if at := metatest.Must[attr.Attr](t)(a.Lookup(c.Ctx(), dir, name)); at.Inode != made[i] {
			t.Fatalf("%s is %v, want %v", name, at.Inode, made[i])
		}
		metatest.Must[attr.Attr](t)(a.Unlink(c.Ctx(), dir, name))
		if _, err := a.Lookup(c.Ctx(), dir, name); !errors.Is(err, rfs.ErrNotFound) {
			t.Fatalf("%s is still there: %v", name, err)
		}
		delete(made, i)
	}
	b := c.session(attr.Events{})
	if at := metatest.Must[attr.Attr](t)(b.Getattr(c.Ctx(), dir)); at.Size != int64(len(made)) {
		t.Errorf("another session finds %d names, want %d", at.Size, len(made))
	}
}
