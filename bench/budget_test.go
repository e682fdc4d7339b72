//go:build !race

package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"rfs"
	"rfs/client"
	"rfs/internal/host"
	"rfs/mount/mounttest"
	"rfs/node"
	"rfs/raftmeta/attr"
)

// A cost is the mean of one operation.
type cost struct{ syscalls, copied, allocs float64 }

func (c cost) min(d cost) cost {
	return cost{min(c.syscalls, d.syscalls), min(c.copied, d.copied), min(c.allocs, d.allocs)}
}

func (c cost) within(limit cost) bool { return c.min(limit) == c }

const batchOfReads = "batch of 128 such reads"

// budgets has two limits for each operation. The first is at most 1.5 times the usual count. The second applies while
// other programs use the processors: a step then takes longer, so that it includes more heartbeats and smaller batches.
// A change that needs more says why in docs/internals/performance-data.md, in a commit of its own.
var budgets = map[string]struct{ idle, busy cost }{
	"MiB written and synced":          {cost{18, 1_650_000, 67}, cost{40, 1_650_000, 200}},
	"MiB read":                        {cost{13, 1_150_000, 42}, cost{25, 3 << 19, 150}},
	"4 KiB read at random":            {cost{9, 14 << 10, 22}, cost{12, 14 << 10, 50}},
	batchOfReads:                      {cost{220, 840_000, 39}, cost{250, 128 * 13 << 10, 120}},
	"file created and closed":         {cost{0.22, 440, 82}, cost{5, 3 << 10, 400}},
	"small file written":              {cost{0.70, 3800, 163}, cost{5, 8 << 10, 400}},
	"small file overwritten":          {cost{0.61, 4000, 171}, cost{5, 8 << 10, 400}},
	"name looked up":                  {cost{0.02, 1, 6}, cost{1, 1 << 8, 60}}, // reading the counters is I/O, too
	"file unlinked":                   {cost{0.24, 499, 58}, cost{5, 3 << 10, 300}},
	"name looked up elsewhere":        {cost{0.43, 172, 27}, cost{2, 1 << 10, 150}},
	"MiB written by 64 ranks in step": {cost{22, 155 << 20 / 100, 148}, cost{40, 155 << 20 / 100, 200}},
	"MiB read by 64 ranks in step":    {cost{40, 110 << 20 / 100, 200}, cost{40, 110 << 20 / 100, 200}},
}

// An operation has a name in budgets, and a measured cost.
type operation struct {
	what string
	cost cost
}

// TestBudget bounds the cost of operations on bytes and names in system calls, copied bytes and allocations, not in
// time. The counts are those of a whole embedded cluster and its client, without FUSE.
//
// Background work can fall into any step. So the test repeats the measurement while a count is too high, and takes the
// lowest. A regression shows in every round. `make test` runs it last and alone, so that the narrow budgets apply.
func TestBudget(t *testing.T) {
	if _, err := OwnUsage(); err != nil {
		t.Skip("this kernel does not count I/O:", err)
	}
	const mostRounds = 30
	var lowest []operation
	var busy bool
	overBudget := func(o operation) bool {
		b := budgets[o.what]
		return !o.cost.within(b.idle) && (!busy || !o.cost.within(b.busy))
	}
	for range mostRounds {
		var round []operation
		began, others := time.Now(), otherProgramsCPU(t)
		if !t.Run("round", func(t *testing.T) { round = measureCosts(t) }) {
			return
		}
		busy = otherProgramsCPU(t)-others > time.Since(began)/4
		for i := range lowest {
			round[i].cost = round[i].cost.min(lowest[i].cost)
		}
		if lowest = round; !slices.ContainsFunc(lowest, overBudget) {
			break
		}
	}
	for _, o := range lowest {
		t.Logf("| %s | %.2f | %.0f | %.0f |", o.what, o.cost.syscalls, o.cost.copied, o.cost.allocs)
		if overBudget(o) {
			t.Errorf("a %s costs %+v, and its budget is %+v", o.what, o.cost, budgets[o.what])
		}
	}
	if !t.Failed() && slices.ContainsFunc(lowest, func(o operation) bool { return !o.cost.within(budgets[o.what].idle) }) {
		t.Skip("the machine was busy, so only the wider budgets could be checked")
	}
}

// otherProgramsCPU returns the CPU time that the machine has spent outside this process.
func otherProgramsCPU(t *testing.T) time.Duration {
	all, err1 := host.MachineCPU()
	own, err2 := host.ProcessCPU()
	mounttest.Check(t, errors.Join(err1, err2))
	return all - own
}

// exactUsage is OwnUsage with an exact number of allocations, for which it has to stop the world.
func exactUsage() Usage {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	u, _ := OwnUsage()
	u.Allocs = int64(m.Mallocs)
	return u
}

// measureCosts runs all operations on a new cluster, whose stores are in memory.
func measureCosts(t *testing.T) (all []operation) {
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
	tryBatch := func(n int) bool { // one message for each of the six targets, which read each block from their stores
		var left atomic.Int32
		fs.TryReads(ctx, 128, func(i int) (*client.File, []byte, int64) {
			return f, buf[i<<12:][:4096], int64((n+i)*29%mib)<<20 + int64(i%8)<<17
		}, func(_, _ int, ok bool) {
			if !ok {
				left.Add(1)
			}
		})
		return left.Load() < 128
	}
	batch := func(n int) error { // it reads nothing while all targets seem slow, or a heartbeat is late
		if !tryBatch(n) {
			t.Log("a batch has read nothing")
			mounttest.Eventually(t, "a batch reads something", func() bool { return tryBatch(n) })
		}
		return nil
	}
	type step struct {
		what string
		n    int // operations; 0: the step prepares the next one
		do   func() error
	}
	steps := []step{
		{"MiB written and synced", mib, synced},
		{"MiB read", mib, each(mib, func(i int) error { _, err := f.ReadAt(ctx, buf, int64(i)<<20); return err })},
		{"4 KiB read at random", small, each(small, func(i int) error { _, err := f.ReadAt(ctx, buf[:4096], int64(i*29%mib)<<20); return err })},
		{batchOfReads, batches, each(batches, batch)},
		// The directory is delegated to the client, which reports all changes to the metadata service at the end.
		{"file created and closed", names, reported(func(i int) error {
			f, _, err := fs.Create(ctx, rfs.RootInode, fmt.Sprint("n", i), attr.CreateSpec{Excl: true}, client.OpenWrite)
			if err != nil {
				return err
			}
			return f.Close(ctx)
		})},
		{"small file written", names, putAll},
		{"small file overwritten", names, putAll},
		{"name looked up", names, reported(lookup(fs))},
		{"file unlinked", names, reported(func(i int) error { _, err := fs.Unlink(ctx, rfs.RootInode, fmt.Sprint("n", i)); return err })},
		{"name looked up elsewhere", names, each(names, lookup(other))},
	}
	if host.Memory() >= 4<<30 { // a smaller node has no memory for 64 streams
		steps = append(steps, []step{
			{what: "open for writing", do: reopen(fs, client.OpenWrite)},
			{"MiB written by 64 ranks in step", ranks * perRank, inStep(1<<20, (*client.File).WriteAt)},
			{what: "open for reading", do: reopen(other, client.OpenRead)},
			{"MiB read by 64 ranks in step", ranks * perRank, inStep(256<<10, (*client.File).ReadAt)},
		}...)
	}
	rebuilt := func() int64 { return fs.Stats().DegradedReads + other.Stats().DegradedReads }
	measure := func(c step) cost {
		rebuiltBefore := rebuilt()
		before := exactUsage()
		if err := c.do(); err != nil {
			t.Fatalf("%s: %v", c.what, err)
		}
		u := exactUsage().Minus(before)
		// On a busy machine a client reads around a target that seems slow, from four others.
		n := float64(c.n) + 4*float64(rebuilt()-rebuiltBefore)
		return cost{float64(u.Syscalls) / n, float64(u.Copied) / n, float64(u.Allocs) / n}
	}
	for _, c := range steps {
		mean := measure(c)
		// The heartbeats of 0.2 s allocate more than the margin of the batches. These change nothing, so they need no
		// new cluster for another measurement.
		for i := 0; c.what == batchOfReads && i < 10 && !mean.within(budgets[c.what].idle); i++ {
			mean = mean.min(measure(c))
		}
		if c.n > 0 {
			all = append(all, operation{c.what, mean})
		}
	}
	return all
}
