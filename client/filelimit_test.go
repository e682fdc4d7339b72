package client_test

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// Clients make files in directories of their own, where they need not ask, and in one that they share. One stops early
// and keeps what it has reserved.
func TestALimitOfFilesIsExact(t *testing.T) { synctest.Test(t, testALimitOfFilesIsExact) }

func testALimitOfFilesIsExact(t *testing.T) {
	d := newCluster(t)
	const limit = 200
	top, _, used := limited(t, d, newClient(t, d), "exact", attr.Quota{Files: limit})
	var made atomic.Int64
	mknod := func(fs *client.FS, dir rfs.InodeID, name string, typ uint32) (rfs.InodeID, bool) {
		a, err := fs.Mknod(t.Context(), dir, name, attr.MknodSpec{Mode: typ | 0o755})
		if err == nil {
			made.Add(1)
		} else if !errors.Is(err, rfs.ErrQuota) {
			t.Error(err)
		}
		return a.Inode, err == nil
	}
	idle := newClient(t, d)
	its, _ := mknod(idle, top, "idle", attr.TypeDir)
	for i := range 10 {
		mknod(idle, its, fmt.Sprint(i), attr.TypeFile)
	}
	var fill []func()
	for c := range 3 {
		fs := newClient(t, d)
		own, _ := mknod(fs, top, fmt.Sprint("dir", c), attr.TypeDir)
		fill = append(fill, func() {
			for i, ok := 0, true; ok && i < 2*limit; i++ {
				_, ok = mknod(fs, []rfs.InodeID{own, own, own, top}[i%4], fmt.Sprint(c, "-", i), attr.TypeFile)
			}
		})
	}
	var wg sync.WaitGroup
	for _, f := range fill {
		wg.Go(f)
	}
	wg.Wait()
	if _, ok := mknod(idle, its, "late", attr.TypeFile); ok || made.Load() != limit-1 || used().Files != limit {
		t.Fatalf("%d files were made beside the top directory, and %d count; the limit is %d", made.Load(), used().Files, limit)
	}
	// The room of removed files is free for their client at once, in other directories too.
	for i := range 10 {
		if _, err := idle.Unlink(t.Context(), its, fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
		if _, ok := mknod(idle, top, fmt.Sprint("again", i), attr.TypeFile); !ok {
			t.Fatal("there is no room for a file after one was removed")
		}
	}
}

func TestAReplacedFileCountsOnlyWhileItIsOpen(t *testing.T) {
	synctest.Test(t, testAReplacedFileCountsOnlyWhileItIsOpen)
}

func testAReplacedFileCountsOnlyWhileItIsOpen(t *testing.T) {
	d := newCluster(t)
	fs := newClient(t, d)
	dir, _, used := limited(t, d, fs, "rotate", attr.Quota{Bytes: 250})
	for range 5 {
		f := createFile(t, fs, "/rotate/new")
		writeAt(t, f, make([]byte, 100), 0)
		if err := errors.Join(f.Close(t.Context()), fs.Rename(t.Context(), dir, "new", dir, "saved", 0), fs.SyncDir(t.Context(), dir)); err != nil {
			t.Fatal(err)
		}
		if u := used(); u != (attr.Quota{Bytes: 100, Files: 2}) {
			t.Fatalf("used: %+v", u)
		}
	}
}
