package client_test

import (
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/vfs"
	"rfs/node"
	"rfs/raftmeta/attr"
)

const readFirst = client.OpenRead | client.OpenWrite | client.OpenReadFirst

// wantClosed checks that the service knows no open of a file.
func wantClosed(t *testing.T, d *node.DevCluster, id rfs.InodeID) {
	t.Helper()
	time.Sleep(5 * time.Second)
	if all, err := d.Admin().Meta.Openers(t.Context(), id); len(all) > 0 || err != nil {
		t.Errorf("the file is still open: %+v, %v", all, err)
	}
}

// Clients that might write a file cache it together. Each kind of change ends that before it takes effect.
func TestTheFirstChangeUpgrades(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), t.Context()
		a, b := newClient(t, d), newClient(t, d)
		var want []byte
		for name, change := range map[string]func(f *client.File) error{
			"write":    func(f *client.File) error { want[7]++; _, err := f.WriteAt(ctx, want[7:8], 7); return err },
			"append":   func(f *client.File) error { want = append(want, 1); _, _, err := f.Append(ctx, []byte{1}); return err },
			"store":    func(f *client.File) error { want[7]++; _, err := f.WriteMapped(ctx, want[7:8], 7); return err },
			"truncate": func(f *client.File) error { want = want[:50]; return f.Truncate(ctx, 50) },
			"punch":    func(f *client.File) error { clear(want[10:20]); return f.Punch(ctx, 10, 10) },
			"allocate": func(f *client.File) error {
				want = append(want, 0)
				return f.Allocate(ctx, client.AllocateExtend, 0, int64(len(want)))
			},
			"pages of another handle": func(f *client.File) error {
				r, err := a.Open(ctx, f.Inode(), client.OpenRead)
				if err != nil {
					return err
				}
				return errors.Join(r.ExpectStores(ctx), r.Close(ctx))
			},
			"many at once": func(f *client.File) error {
				var all sync.WaitGroup
				for i := range 8 {
					want[i]++
					all.Go(func() { writeAt(t, f, want[i:i+1], int64(i)) })
				}
				all.Wait()
				return nil
			},
		} {
			for _, size := range []int{100, 5 * cell} {
				path := fmt.Sprint("/", name, size)
				want = pattern(1, size)
				putAt(t, a, path, want, 0)
				f, other := openPath(t, a, path, readFirst), openPath(t, b, path, readFirst)
				for _, h := range []*client.File{f, other} {
					compare(t, h, want, 5000)
					mustSync(t, h)
					if version, _ := h.Versions(); h.Shared() || h.IsWriter() || version == 0 {
						t.Errorf("%s: a handle that has only read is not like a reader", path)
					}
				}
				if err := change(f); err != nil || !f.IsWriter() || !other.Shared() {
					t.Errorf("%s: %v, or the other client still caches the file", path, err)
				}
				for _, h := range []*client.File{other, f} {
					compare(t, h, want, 5000)
					mustClose(t, h)
				}
				wantClosed(t, d, f.Inode())
			}
		}
	})
}

func TestUpgradeWithoutNameOrPermission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx := newCluster(t), t.Context()
		a, b := newClient(t, d), newClient(t, d)
		for _, remover := range []*client.FS{a, b} {
			putAt(t, a, "/f", []byte("old"), 0)
			f := openPath(t, a, "/f", readFirst)
			_, err := remover.Setattr(ctx, f.Inode(), attr.SetAttr{Mode: new(uint32(0))})
			if _, failed := remover.Unlink(ctx, rfs.RootInode, "f"); err != nil || failed != nil {
				t.Fatal(err, failed)
			}
			time.Sleep(10 * time.Second)
			writeAt(t, f, []byte("er"), 3)
			mustSync(t, f)
			compare(t, f, []byte("older"), 2)
			mustClose(t, f)
			wantClosed(t, d, f.Inode())
		}
	})
}

// A program that changes file after file soon needs one open for each. Only one of its inputs pays for that.
func TestAStreakOfChangesOpensForWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := newClient(t, newCluster(t))
		for i := range 10 {
			putAt(t, fs, fmt.Sprint("/", i), []byte("old"), 0)
		}
		for i := range 10 {
			f := openPath(t, fs, fmt.Sprint("/", i), readFirst)
			if f.IsWriter() != (i >= 4 && i <= 7) {
				t.Errorf("file %d: opened for writing: %v", i, f.IsWriter())
			}
			if i < 7 {
				writeAt(t, f, []byte("new"), 0)
			}
		}
	})
}

// The cache on the disk serves a handle until its first change, whatever happens to the file's name and mode.
func TestTheCacheOutlastsRenamesAndOpensForWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, ctx, want := newCluster(t), t.Context(), pattern(1, 5*cell)
		c, other := newCachingClient(t, d, vfs.NewDisk(0), 64<<20), newClient(t, d)
		putAt(t, other, "/0", want, 0)
		c.keeps("/0", want)
		for i, fs := range []*client.FS{other, c.FS, c.FS} {
			before := c.reads.Load()
			err := fs.Rename(ctx, rfs.RootInode, fmt.Sprint(i), rfs.RootInode, fmt.Sprint(i+1), 0)
			f := openPath(t, c.FS, fmt.Sprint("/", i+1), readFirst)
			if compare(t, f, want, cell); err != nil || c.reads.Load() > before {
				t.Errorf("rename %d: %d READs, %v", i, c.reads.Load()-before, err)
			}
			if _, err := fs.Setattr(ctx, f.Inode(), attr.SetAttr{Mode: new(uint32(0o600 + i))}); err != nil {
				t.Fatal(err)
			}
			mustClose(t, f)
		}
		f := openPath(t, c.FS, "/3", readFirst)
		want[0]++
		writeAt(t, f, want[:1], 0)
		compare(t, f, want, cell)
		mustClose(t, f)
		c.has(map[string][]byte{"/3": want}, cell)
	})
}

func TestAPackedFileIsReadAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, want := newCluster(t), pattern(1, cell)
		c, other := newCachingClient(t, d, vfs.NewDisk(0), 64<<20), newClient(t, d)
		c.UseDiskCache(nil)
		makeSmall(t, other, "d", 5) // the directory is delegated
		putAt(t, other, "/d/f", want, 0)
		if a, err := openPath(t, c.FS, "/d/f", client.OpenRead).Attr(t.Context()); a.Place.Pack == 0 {
			t.Fatal("the file is not in a pack:", err)
		}
		if n := c.has(map[string][]byte{"/d/f": want}, 16); n > 5 {
			t.Errorf("%d READs", n)
		}
	})
}
