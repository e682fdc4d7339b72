package client_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// The recall's drop waits for the pages of a read until that steps aside, and the service holds the read up until
// then. A read during the last drop under the lease has to wait as well: the service would hold up its page's write.
func TestAReadOfPagesStepsAsideForARecall(t *testing.T) {
	readDuringDrop(t, false)
	readDuringDrop(t, true)
}

func readDuringDrop(t *testing.T, shared bool) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), t.Context()
		a, b := newClient(t, d), newClient(t, d)
		f, _, err := a.Create(ctx, rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		writeAt(t, f, []byte{7}, 0)
		if err := f.Sync(ctx); err != nil {
			t.Fatal(err)
		}
		p, aside, read := make([]byte, 1), make(chan struct{}), make(chan error, 1)
		drops := 0
		a.OnRecall(func(rfs.InodeID) {
			if drops++; drops == 1 || f.Shared() != shared { // programs keep running during the first
				return
			}
			a.OnRecall(func(rfs.InodeID) {})
			go func() {
				_, pages, err := f.ReadLockedPages(ctx, p, 0, func(dropped <-chan struct{}) { close(aside); <-dropped })
				if pages != nil {
					pages.Dropped()
				}
				read <- err
			}()
			select {
			case <-aside:
			case <-read:
				read <- errors.New("it has not waited for the drop")
			}
		})
		w, err := b.Open(ctx, f.Inode(), client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(<-read, w.Close(ctx), f.Close(ctx)); err != nil || p[0] != 7 {
			t.Errorf("read %v: %v", p, err)
		}
	})
}

// A kernel takes seconds to drop the pages of a large file, which meanwhile looks idle.
func TestAWriterWaitsForASlowDrop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), t.Context()
		a, b := newClient(t, d), newClient(t, d)
		f := createFile(t, b, "/f")
		writeAt(t, f, []byte{7}, 0)
		if err := f.Close(ctx); err != nil {
			t.Fatal(err)
		}
		r, err := a.Open(ctx, f.Inode(), client.OpenRead)
		if err != nil {
			t.Fatal(err)
		}
		var dropped atomic.Bool
		a.OnRecall(func(rfs.InodeID) {
			time.Sleep(time.Minute)
			dropped.Store(true)
		})
		w, err := b.Open(ctx, f.Inode(), client.OpenWrite)
		if err != nil {
			t.Fatal(err)
		}
		if writeAt(t, w, []byte{8}, 0); !dropped.Load() {
			t.Error("the write has returned while the reader's kernel has old pages")
		}
		if err := errors.Join(w.Close(ctx), r.Close(ctx)); err != nil {
			t.Error(err)
		}
	})
}
