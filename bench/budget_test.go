//go:build !race

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"testing"

	"rfs"
	"rfs/client"
	"rfs/internal/host"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// TestBudget bounds the cost of operations on bytes and names: in system calls, copied bytes and allocations,
// not in time. The counts are those of the whole embedded cluster and its client, without FUSE;
// docs/internals/performance-data.md explains them. The heartbeats of the daemons count too, so each step has to be short: the stores are in memory,
// and the race detector is off. A change that needs more says why in docs/internals/performance-data.md, and raises the budget here.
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
	f, err := fs.CreatePath(ctx, "/first", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite)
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
	results, err := fs.Mkdir(ctx, rfs.RootInode, "results", 0o755, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	put := func(i int) error { // as the kernel opens with O_CREAT and O_TRUNC
		var f *client.File
		a, err := fs.Lookup(ctx, results.Inode, fmt.Sprint(i))
		if err == nil {
			f, err = fs.Open(ctx, a.Inode, client.OpenTruncate)
		} else {
			f, _, err = fs.Create(ctx, results.Inode, fmt.Sprint(i), attr.CreateSpec{Excl: true}, client.OpenWrite)
		}
		if err != nil {
			return err
		}
		_, err = f.WriteAt(ctx, buf[:1000], 0)
		return errors.Join(err, f.Close(ctx))
	}
	putAll := func() error { return errors.Join(each(names, put)(), fs.SyncDir(ctx, results.Inode)) }
	var files [ranks]*client.File
	reopen := func(fs *client.FS, flags client.OpenFlags) func() error {
		return each(ranks, func(i int) (err error) {
			if files[i] != nil {
				err = files[i].Close(ctx)
			}
			if err == nil {
				files[i], err = fs.CreatePath(ctx, fmt.Sprint("/rank", i), attr.CreateSpec{Mode: 0o644}, flags)
			}
			return err
		})
	}
	inStep := func(piece int, do func(*client.File, context.Context, []byte, int64) (int, error)) func() error {
		return func() error {
			return errors.Join(each(ranks*perRank<<20/piece, func(i int) error {
				_, err := do(files[i%ranks], ctx, buf[:piece], int64(i/ranks*piece))
				return err
			})(), each(ranks, func(i int) error { return files[i].Flush(ctx) })())
		}
	}
	if err := synced(); err != nil { // connects to the targets
		t.Fatal(err)
	}
	// The steps use another file: 5 s after an overwrite all targets would dial each other, at the cost of whatever step runs then.
	if f, err = fs.CreatePath(ctx, "/f", attr.CreateSpec{Mode: 0o644}, client.OpenRead|client.OpenWrite); err != nil {
		t.Fatal(err)
	}
	const batches = 50
	batch := func(n int) error { // one message for each of the six targets
		var left atomic.Int32
		fs.TryReads(ctx, 128, func(i int) (*client.File, []byte, int64) {
			return f, buf[i<<12:][:4096], int64((n+i)*29%mib)<<20 + int64(i%8)<<17
		}, func(_, _ int, ok bool) {
			if !ok {
				left.Add(1)
			}
		})
		if left.Load() == 128 {
			return errors.New("the batch has read nothing")
		}
		return nil
	}
	type step struct {
		what   string
		n      int
		do     func() error
		budget Usage // of one; zero: the step prepares the next one
	}
	steps := []step{
		{"MiB written and synced", mib, synced, Usage{Syscalls: 40, Copied: 2 << 20, Allocs: 200}},
		{"MiB read", mib, each(mib, func(i int) error { _, err := f.ReadAt(ctx, buf, int64(i)<<20); return err }), Usage{Syscalls: 25, Copied: 3 << 19, Allocs: 150}},
		{"4 KiB read at random", small, each(small, func(i int) error { _, err := f.ReadAt(ctx, buf[:4096], int64(i*29%mib)<<20); return err }), Usage{Syscalls: 12, Copied: 14 << 10, Allocs: 50}},
		{"batch of 128 such reads", batches, each(batches, batch), Usage{Syscalls: 250, Copied: 128 * 13 << 10, Allocs: 120}},
		// The directory is delegated to the client, which reports all changes to the metadata service at the end.
		{"file created and closed", names, reported(func(i int) error {
			f, _, err := fs.Create(ctx, rfs.RootInode, fmt.Sprint("n", i), attr.CreateSpec{Excl: true}, client.OpenWrite)
			if err != nil {
				return err
			}
			return f.Close(ctx)
		}), Usage{Syscalls: 5, Copied: 3 << 10, Allocs: 400}},
		{"small file written", names, putAll, Usage{Syscalls: 5, Copied: 8 << 10, Allocs: 400}},
		{"small file overwritten", names, putAll, Usage{Syscalls: 5, Copied: 8 << 10, Allocs: 400}},
		{"name looked up", names, reported(lookup(fs)), Usage{Syscalls: 1, Copied: 1 << 8, Allocs: 60}},
		{"file unlinked", names, reported(func(i int) error { _, err := fs.Unlink(ctx, rfs.RootInode, fmt.Sprint("n", i)); return err }), Usage{Syscalls: 5, Copied: 3 << 10, Allocs: 300}},
		{"name looked up elsewhere", names, each(names, lookup(other)), Usage{Syscalls: 10, Copied: 1 << 10, Allocs: 150}},
	}
	if host.Memory() >= 4<<30 { // a smaller node has no memory for 64 streams
		steps = append(steps, []step{
			{what: "open for writing", do: reopen(fs, client.OpenWrite)},
			{"MiB written by 64 ranks in step", ranks * perRank, inStep(1<<20, (*client.File).WriteAt), Usage{Syscalls: 40, Copied: 155 << 20 / 100, Allocs: 200}},
			{what: "open for reading", do: reopen(other, client.OpenRead)},
			{"MiB read by 64 ranks in step", ranks * perRank, inStep(256<<10, (*client.File).ReadAt), Usage{Syscalls: 40, Copied: 110 << 20 / 100, Allocs: 200}},
		}...)
	}
	rebuilt := func() int64 { return fs.Stats().DegradedReads + other.Stats().DegradedReads }
	for _, c := range steps {
		rebuiltBefore := rebuilt()
		before, _ := OwnUsage()
		if err := c.do(); err != nil {
			t.Fatalf("%s: %v", c.what, err)
		}
		if c.budget == (Usage{}) {
			continue
		}
		after, _ := OwnUsage()
		u, n := after.Minus(before), int64(c.n)
		t.Logf("| %s | %.1f | %d | %d |", c.what, float64(u.Syscalls)/float64(n), u.Copied/n, u.Allocs/n)
		n += 4 * (rebuilt() - rebuiltBefore) // on a busy machine a client reads around a target that seems slow, from four others
		if u.Syscalls > n*c.budget.Syscalls || u.Copied > n*c.budget.Copied || u.Allocs > n*c.budget.Allocs {
			t.Errorf("a %s may cost %d system calls, %d bytes copied and %d allocations", c.what, c.budget.Syscalls, c.budget.Copied, c.budget.Allocs)
		}
	}
}
