package node

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/client"
	"rfs/internal/vfs"
)

// targetDir is the directory of the first storage node's target.
func targetDir(d *DevCluster) string { return filepath.Join(d.Dir(), "node1", "t0") }

// restartWith stops the first target, changes its directory, and starts it again.
func restartWith(t *testing.T, d *DevCluster, change func(dir string) error) {
	t.Helper()
	if err := errors.Join(d.StopTarget(0), change(targetDir(d))); err != nil {
		t.Fatal(err)
	}
	if err := d.StartTarget(t.Context(), 0); err != nil {
		t.Fatal(err)
	}
}

// A target loses its index, and the catalog and log that the new one is made from. It serves again without help, has
// all of its shards, and its scrub names those that were missing.
func TestLostIndex(t *testing.T) { synctest.Test(t, testLostIndex) }

func testLostIndex(t *testing.T) {
	d := startDev(t, onFiles(t))
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	waitSynced(t, d)
	used := func() int64 { return d.Target(0).bays[0].current.Load().server.Usage().Used }
	time.Sleep(d.opts.TargetLease) // a heartbeat measures the usage
	had := used()
	restartWith(t, d, func(dir string) error {
		return errors.Join(os.RemoveAll(dir+"/index"), os.RemoveAll(dir+"/catalog"), os.RemoveAll(dir+"/log"))
	})
	b := d.Target(0).bays[0]
	waitFor(t, "the target is served again", func() bool { return b.current.Load() != nil && b.failure() == nil })
	if b.rebuilds.Load() != 1 {
		t.Error("indexes made: ", b.rebuilds.Load())
	}
	waitSynced(t, d)
	waitFor(t, "the target has all of its shards", func() bool { return used() >= had })
	found := 0
	for _, c := range b.current.Load().server.Conditions() {
		for _, f := range c.Scrub.Found {
			if !f.Repaired {
				t.Errorf("not repaired: %+v", f)
			}
			found++
		}
	}
	if found == 0 {
		t.Error("no shards were found missing")
	}
	mustRead(t, connectFS(t, d), "/one", one)
}

// The index of a target that is served turns out to be damaged.
func TestIndexFailsWhileServed(t *testing.T) { synctest.Test(t, testIndexFailsWhileServed) }

func testIndexFailsWhileServed(t *testing.T) {
	d := startDev(t, onFiles(t))
	fs := connectFS(t, d)
	one := writeRandom(t, fs, "/one", 3<<20+4711)
	b := d.Target(0).bays[0]
	b.current.Load().server.Fail(errors.Join(chunkstore.ErrBadIndex, rfs.ErrCorrupt))
	waitFor(t, "the target has a new index", func() bool { return b.rebuilds.Load() == 1 && b.current.Load() != nil && b.failure() == nil })
	waitSynced(t, d)
	mustRead(t, connectFS(t, d), "/one", one)
}

// A bad sector in the index asks for a new one. A read that failed only once does not.
func TestOnlyALastingReadErrorCostsTheIndex(t *testing.T) {
	disk := vfs.NewDisk(0)
	if err := errors.Join(vfs.WriteFile(disk, "", "1.sst", make([]byte, 1<<16)), disk.Spoil("/1.sst", 50_000, syscall.EIO)); err != nil {
		t.Fatal(err)
	}
	failure := errors.Join(chunkstore.ErrBadIndex, vfs.ReadThrough(disk, "/1.sst"))
	if !needsIndex(disk, failure) {
		t.Error("no new index after", failure)
	}
	if err := disk.Spoil("/1.sst", 50_000, 0); err != nil || needsIndex(disk, failure) {
		t.Error("a new index although the old one can be read:", err)
	}
}

// An old copy of a target's directory is put back while the target is stopped. It does not serve what is old: it gets
// the files that were written since, and drops those that were removed.
func TestOldCopyOfATarget(t *testing.T) { synctest.Test(t, testOldCopyOfATarget) }

func testOldCopyOfATarget(t *testing.T) {
	d := startDev(t, onFiles(t))
	fs := connectFS(t, d)
	writeRandom(t, fs, "/removed", 2<<20)
	changed := writeRandom(t, fs, "/changed", 2<<20)
	f, err := fs.OpenPath(t.Context(), "/removed", client.OpenRead)
	if err != nil {
		t.Fatal(err)
	}
	removed := f.Inode()
	if err := f.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	waitSynced(t, d)
	old := filepath.Join(t.TempDir(), "copy")
	restartWith(t, d, func(dir string) error { return os.CopyFS(old, os.DirFS(dir)) })
	waitSynced(t, d)
	store := func() *chunkstore.Store { return d.Target(0).bays[0].current.Load().store }
	has := func() bool {
		for _, err := range store().InodesIn(slices.Values([]rfs.InodeRange{{First: removed, End: removed + 1}})) {
			if err != nil {
				t.Fatal(err)
			}
			return true
		}
		return false
	}
	if !has() {
		t.Fatal("the target has nothing of the file")
	}
	if _, err := fs.Unlink(t.Context(), rfs.RootInode, "removed"); err != nil {
		t.Fatal(err)
	}
	f, err = fs.OpenPath(t.Context(), "/changed", client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	slices.Reverse(changed)
	_, err = f.WriteAt(t.Context(), changed, 0)
	if err = errors.Join(err, f.Sync(t.Context()), f.Close(t.Context())); err != nil {
		t.Fatal(err)
	}
	added := writeRandom(t, fs, "/added", 2<<20)
	waitFor(t, "the removed file is deleted", func() bool { return !has() })
	restartWith(t, d, func(dir string) error { return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(old))) })
	if !store().Recovery().OldCopy || !has() {
		t.Error("the old copy counts as current")
	}
	waitSynced(t, d)
	waitFor(t, "the removed file is deleted again", func() bool { return !has() })
	mustRead(t, connectFS(t, d), "/changed", changed)
	mustRead(t, connectFS(t, d), "/added", added)
}
