//go:build !race

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"rfs"
	"rfs/client"
	"rfs/internal/hostmem"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// TestBudget bounds the cost of operations on bytes and names: in system calls, copied bytes and allocations,
// not in time. The counts are those of the whole embedded cluster and its client, without FUSE;
// docs/performance.md explains them. The heartbeats of the daemons count too, so each step has to be short: the stores are in memory,
// and the race detector is off. A change that needs more says why in docs/performance.md, and raises the budget here.
func TestBudget(t *testing.T) {
	if _, err := OwnUsage(); err != nil {
		t.Skip("this kernel does not count I/O:", err)
	}
	dir, err := os.MkdirTemp(mounttest.FastDir(), "rfs-budget")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	d, err := node.Dev(t.Context(), node.DevOptions{Dir: dir, Targets: 6, Slots: 16, Capacity: 512 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	})
	connect := func() *client.FS {
		conn, err := d.Connect()
		if err != nil {
			t.Fatal(err)
		}
		fs, err := conn.Files(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := errors.Join(fs.Close(context.Background()), conn.Close()); err != nil {
				t.Error(err)
			}
		})
		return fs
	}
	fs, other := connect(), connect()
	const mib, small, names, ranks, perRank = 64, 3000, 300, 64, 4
	ctx, buf := t.Context(), make([]byte, 1<<20)
	f, err := fs.CreatePath(ctx, "/f", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
	if err != nil {
		t.Fatal(err)
	}
	each := func(n int, do func(i int) error) func() error {
		return func() error {
			for i := range n {
				if err := do(i); err != nil {
					return err
				}
			}
			return nil
		}
	}
	write := func(i int) error { _, err := f.WriteAt(ctx, buf, int64(i)<<20); return err }
	synced := func() error { return errors.Join(each(mib, write)(), f.Sync(ctx)) }
	reported := func(do func(i int) error) func() error {
		return func() error { return errors.Join(each(names, do)(), fs.SyncDir(ctx, rfs.RootInode)) }
	}
	lookup := func(fs *client.FS) func(i int) error {
		return func(i int) error {
			if _, err := fs.Lookup(ctx, rfs.RootInode, fmt.Sprint("n", i)); !errors.Is(err, rfs.ErrNotFound) {
				return err
			}
			return nil
		}
	}
	inStep := func(fs *client.FS, flags client.OpenFlags, piece int, do func(*client.File, context.Context, []byte, int64) (int, error)) func() error {
		return func() (err error) {
			var files [ranks]*client.File
			for i := range files {
				if files[i], err = fs.CreatePath(ctx, fmt.Sprint("/rank", i), attr.CreateSpec{Mode: 0o644}, flags); err != nil {
					return err
				}
			}
			return errors.Join(each(ranks*perRank<<20/piece, func(i int) error {
				_, err := do(files[i%ranks], ctx, buf[:piece], int64(i/ranks*piece))
				return err
			})(), each(ranks, func(i int) error { return files[i].Close(ctx) })())
		}
	}
	if err := synced(); err != nil { // connects to the targets
		t.Fatal(err)
	}
	for _, c := range []struct {
		what   string
		n      int
		do     func() error
		budget Usage // of one
	}{
		{"MiB written and synced", mib, synced, Usage{Syscalls: 40, Copied: 2 << 20, Allocs: 200}},
		{"MiB read", mib, each(mib, func(i int) error { _, err := f.ReadAt(ctx, buf, int64(i)<<20); return err }), Usage{Syscalls: 25, Copied: 3 << 19, Allocs: 150}},
		{"4 KiB read at random", small, each(small, func(i int) error { _, err := f.ReadAt(ctx, buf[:4096], int64(i*29%mib)<<20); return err }), Usage{Syscalls: 12, Copied: 14 << 10, Allocs: 50}},
		// The directory is delegated to the client, which reports all changes to the metadata service at the end.
		{"file created and closed", names, reported(func(i int) error {
			f, _, err := fs.Create(ctx, rfs.RootInode, fmt.Sprint("n", i), attr.CreateSpec{Excl: true}, client.OpenWrite)
			if err != nil {
				return err
			}
			return f.Close(ctx)
		}), Usage{Syscalls: 5, Copied: 3 << 10, Allocs: 400}},
		{"name looked up", names, reported(lookup(fs)), Usage{Syscalls: 1, Copied: 1 << 8, Allocs: 60}},
		{"file unlinked", names, reported(func(i int) error { _, err := fs.Unlink(ctx, rfs.RootInode, fmt.Sprint("n", i)); return err }), Usage{Syscalls: 5, Copied: 3 << 10, Allocs: 300}},
		{"name looked up elsewhere", names, each(names, lookup(other)), Usage{Syscalls: 10, Copied: 1 << 10, Allocs: 150}},
		{"MiB written by 64 ranks in step", ranks * perRank, inStep(fs, client.OpenWrite, 1<<20, (*client.File).WriteAt), Usage{Syscalls: 40, Copied: 155 << 20 / 100, Allocs: 300}},
		{"MiB read by 64 ranks in step", ranks * perRank, inStep(other, client.OpenRead, 256<<10, (*client.File).ReadAt), Usage{Syscalls: 40, Copied: 110 << 20 / 100, Allocs: 300}},
	} {
		if strings.Contains(c.what, "64 ranks") && hostmem.Total() < 4<<30 {
			t.Logf("%s: left out, since 64 streams need a node with 4 GiB", c.what)
			continue
		}
		before, _ := OwnUsage()
		if err := c.do(); err != nil {
			t.Fatalf("%s: %v", c.what, err)
		}
		after, _ := OwnUsage()
		u, n := after.minus(before), int64(c.n)
		t.Logf("| %s | %.1f | %d | %d |", c.what, float64(u.Syscalls)/float64(n), u.Copied/n, u.Allocs/n)
		if u.Syscalls > n*c.budget.Syscalls || u.Copied > n*c.budget.Copied || u.Allocs > n*c.budget.Allocs {
			t.Errorf("a %s may cost %d system calls, %d bytes copied and %d allocations", c.what, c.budget.Syscalls, c.budget.Copied, c.budget.Allocs)
		}
	}
}
