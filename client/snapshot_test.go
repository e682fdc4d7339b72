package client_test

import (
	"errors"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/tree/subtree"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

func TestListedFilesOfASnapshotOpenWithoutTheService(t *testing.T) {
	runLone(t, func(t *testing.T, l *lone) {
		ctx, top := t.Context(), &subtree.Scope{Service: l.other.Meta().(*session.Client), Dir: rfs.RootInode, IsDir: true}
		_, err := top.CreateSnapshot(ctx, "s")
		metatest.OK(t, err)
		l.dir = metatest.Must[attr.Attr](t)(l.Walk(ctx, "/.snapshots/s/run")).Inode
		all, _, err := l.Meta().Readdir(ctx, l.dir, 0, 0, false)
		if len(all) != len(l.want) || err != nil {
			t.Fatalf("%d names, %v", len(all), err)
		}
		files := map[string]*client.File{}
		l.withoutService(func() {
			for _, e := range all {
				files[e.Name] = l.open(e.Name, client.OpenRead)
			}
		})
		for name, f := range files {
			compare(t, f, l.want["/run/"+name], unit)
			mustClose(t, f)
		}
		metatest.OK(t, top.RemoveSnapshot(ctx, "s"))
		if _, err := l.Walk(ctx, "/.snapshots/s/run"); !errors.Is(err, rfs.ErrNotFound) {
			t.Errorf("the path of a removed snapshot: %v", err)
		}
		time.Sleep(100 * time.Millisecond)
		if _, err := l.Open(ctx, all[0].Inode, client.OpenRead); !errors.Is(err, rfs.ErrStale) {
			t.Errorf("a file of a removed snapshot: %v", err)
		}
	})
}
