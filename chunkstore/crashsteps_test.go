package chunkstore_test

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

// A life takes a store through each mechanism of the engine once, in phases.
type life struct {
	*crashRun
	*writer
	fs *tamperedDisk
}

func newLife(t *testing.T) life {
	fs := &tamperedDisk{Disk: vfs.NewDisk(0)}
	o := crashOptions(fs)
	o.Hold = true
	r := newCrashRun(t, fs.Disk, o, testseed.Of(t))
	return life{r, r.newWriter(0), fs}
}

// The payload of an indexed version has its checksums in the index. That of a logged one has them in the file "sums", and
// the log has a copy of both. The log has no copy of a streamed payload.
const indexedSize, loggedSize, streamedSize = 5000, 36_000, 132_000

func stripeKey(i int) rfs.ShardKey { return rfs.ShardKey{Inode: faultKey.Inode, Stripe: uint32(i)} }

func (w *writer) overwrite(stripe, n int) {
	w.commit(stripeKey(stripe), w.put(stripeKey(stripe), n, chunkstore.Prepared))
}

func (w *writer) convert(n int) { w.do(func() error { return w.store.Convert(n) }) }

type phase struct {
	name string
	run  func(w *writer, fs *tamperedDisk)
}

var phases = []phase{
	{"format 1", func(w *writer, _ *tamperedDisk) {
		w.overwrite(0, loggedSize)
		w.overwrite(1, indexedSize)
		w.put(stripeKey(2), 9000, chunkstore.Prepared)
		w.sync()
		w.overwrite(1, 9000)
		w.overwrite(3, indexedSize)
		w.drop(stripeKey(4), w.put(stripeKey(4), 100, chunkstore.Complete))
	}},
	{"upgrade", func(w *writer, _ *tamperedDisk) {
		w.do(w.store.Upgrade)
		w.overwrite(5, indexedSize)
		w.sync()
	}},
	{"conversion", func(w *writer, _ *tamperedDisk) {
		w.convert(2)
		w.sync()
		w.overwrite(6, 20_000) // into the freed end of an extent
		w.convert(100)
		w.drop(stripeKey(1), w.model.Now()[stripeKey(1)][1].Tag) // a held version of format 1 returns
		w.sync()
	}},
	{"stream", func(w *writer, _ *tamperedDisk) {
		w.overwrite(7, streamedSize) // into a new segment
		w.sync()
	}},
	{"log", func(w *writer, _ *tamperedDisk) {
		w.overwrite(7, loggedSize)
		w.overwrite(7, indexedSize)
		release(w.store)
		w.sync()
		w.do(w.store.DiscardNow)
		w.overwrite(8, loggedSize) // into blocks for which the log has another payload
		w.sync()
	}},
	{"table", func(w *writer, _ *tamperedDisk) {
		w.overwrite(3, 100)
		w.do(w.store.FlushTables)
	}},
	{"checkpoint", func(w *writer, _ *tamperedDisk) { w.do(w.store.Checkpoint) }},
	{"busy checkpoint", func(w *writer, fs *tamperedDisk) {
		w.overwrite(5, indexedSize)
		fs.atCatalog = func() {
			release(w.store)
			w.sync()
			w.overwrite(5, indexedSize)
		}
		w.do(func() error { err := w.store.Checkpoint(); return cmp.Or(w.err, err) })
		fs.atCatalog = nil
	}},
}

// catalogPhases let the catalog grow until it begins its second file, which takes several checkpoints to fill.
var catalogPhases = []phase{
	{"", func(w *writer, _ *tamperedDisk) {
		for i := range 100 {
			w.put(stripeKey(100+i), 0, chunkstore.Complete)
		}
		for w.sync(); w.err == nil && !w.store.CatalogOutgrown(); w.do(w.store.Checkpoint) {
			for i := 0; i < 1000 && w.err == nil; i++ { // the model ignores these shards
				key, v := rfs.ShardKey{Inode: 9, Stripe: uint32(i)}, chunkstore.Version{Tag: rfs.Tag{HLC: 1}, Kind: chunkstore.Full}
				w.err = errors.Join(w.store.Put(key, v, nil, nil), w.store.DropShard(key))
			}
		}
	}},
	{"new catalog", func(w *writer, fs *tamperedDisk) { w.checkpointLeaving(fs, "0000000001", "0000000002") }},
	{"whole catalog", func(w *writer, fs *tamperedDisk) { w.checkpointLeaving(fs, "0000000002") }},
}

// checkpointLeaving changes shards at both ends of the index, and makes a checkpoint that leaves these catalog files.
func (w *writer) checkpointLeaving(fs vfs.FS, want ...string) {
	w.overwrite(3, 100)
	w.overwrite(199, 100)
	release(w.store)
	w.sync()
	w.do(w.store.Checkpoint)
	if got, _ := fs.List("/target/catalog"); w.err == nil && !slices.Equal(got, want) {
		w.err = fmt.Errorf("the catalog has the files %v: want %v", got, want)
	}
}

// A tamperedDisk lets a test act in the middle of a checkpoint, and plant bugs: it skips a kind of flush.
type tamperedDisk struct {
	*vfs.Disk
	atCatalog func()       // runs before a checkpoint copies the index, and before it flushes the catalog
	skip      atomic.Value // a stepName; it applies to the files opened after its first value
}

func (d *tamperedDisk) visit(name string) {
	if strings.Contains(name, "/catalog/") && d.atCatalog != nil {
		d.atCatalog()
	}
}

func (d *tamperedDisk) flush(name string, sync func() error) error {
	if d.visit(name); d.skip.Load() == stepName(vfs.OpSync, name) {
		return nil
	}
	return sync()
}

// Usage makes the store preallocate, as on a real disk.
func (d *tamperedDisk) Usage(dir string) (vfs.Usage, error) {
	u, err := d.Disk.Usage(dir)
	u.Sparse = false
	return u, err
}

func (d *tamperedDisk) Stat(name string) (os.FileInfo, error) {
	d.visit(name)
	return d.Disk.Stat(name)
}

func (d *tamperedDisk) SyncDir(dir string) error {
	return d.flush(dir, func() error { return d.Disk.SyncDir(dir) })
}

func (d *tamperedDisk) Create(name string) (vfs.File, error) {
	return d.wrap(name)(d.Disk.Create(name))
}

func (d *tamperedDisk) Open(name string, m vfs.Mode) (vfs.File, error) {
	return d.wrap(name)(d.Disk.Open(name, m))
}

func (d *tamperedDisk) wrap(name string) func(vfs.File, error) (vfs.File, error) {
	return func(f vfs.File, err error) (vfs.File, error) {
		if err != nil || d.skip.Load() == nil && !strings.Contains(name, "/catalog/") {
			return f, err // a wrapped file cannot punch holes
		}
		return tamperedFile{f, d, name}, nil
	}
}

type tamperedFile struct {
	vfs.File
	disk *tamperedDisk
	name string
}

func (f tamperedFile) Sync() error { return f.disk.flush(f.name, f.File.Sync) }

// pointsOf runs work, and returns the points before its steps and at its end.
func (r *crashRun) pointsOf(name string, work func()) (points []crashPoint) {
	beforeSteps(r.disk, func(step string) { points = append(points, r.point(name+": before "+step)) }, work)
	return append(points, r.point("after "+name))
}

// losesNothing verifies the store after a power cut that keeps only what was flushed, with and without its index.
func (r *crashRun) losesNothing(at string) error {
	p := r.point(at).after(vfs.Crash{}, nil)
	if err := r.verify(p, false); err != nil {
		return err
	}
	return r.verify(p, true)
}

// The store survives a crash before each write, flush and change of a name.
func TestCrashEverywhere(t *testing.T) {
	l := newLife(t)
	for _, ph := range slices.Concat(phases, catalogPhases) {
		if ph.name == "" {
			ph.run(l.writer, l.fs)
			continue
		}
		points := l.pointsOf(ph.name, func() { ph.run(l.writer, l.fs) })
		must(t, l.err, l.losesNothing("after "+ph.name))
		l.survive(t, points...)
		t.Logf("%s: %d points", ph.name, len(points))
	}
}

// interrupted returns the moment of a phase at which its checkpoint first flushes the catalog. Both files of the log are
// in use then.
func (l life) interrupted(t *testing.T, name string) crashPoint {
	for _, ph := range phases {
		for _, p := range l.pointsOf(ph.name, func() { ph.run(l.writer, l.fs) }) {
			if p.at == name+": before sync /target/catalog/N" {
				return p
			}
		}
	}
	t.Fatal("no checkpoint in the phase", name, l.err)
	return crashPoint{}
}

// Open and Rebuild crash before each of their steps.
func TestCrashInRecovery(t *testing.T) {
	for _, name := range testseed.Steps([]string{"busy checkpoint"}, []string{"conversion", "busy checkpoint"}) {
		l := newLife(t)
		killed := l.interrupted(t, name)
		cut := killed.after(powerCuts[1], l.crashRun.rng)
		for _, p := range testseed.Steps([]crashPoint{cut}, []crashPoint{cut, killed}) {
			l.survive(t, l.recoveryPoints(t, p, false)...)
			l.survive(t, l.recoveryPoints(t, p, true)...)
		}
	}
}

// A store that is 95% full converts, and then fills the freed ends of its extents with fragmented ones.
func TestCrashInAFullStore(t *testing.T) {
	d := vfs.NewDisk(0)
	o := crashOptions(d)
	o.Capacity, o.Reserve, o.MinAvail = 4<<20, 4096, 128<<10
	r := newCrashRun(t, d, o, testseed.Of(t))
	w := r.newWriter(0)
	for i := range 61 {
		w.put(stripeKey(i), 33_000, chunkstore.Complete)
	}
	w.sync()
	if u, err := r.store.Stat(); err != nil || u.Used < u.Capacity*95/100 {
		t.Fatal(u, err, w.err)
	}
	leave := d.Crowd(o.Capacity / 20)
	points := r.pointsOf("conversion", func() {
		w.do(r.store.Upgrade)
		w.convert(30)
		w.sync()
		w.convert(100)
		w.sync()
	})
	leave()
	w.overwrite(61, 200_000)
	points = append(points, r.pointsOf("fragments", func() {
		w.overwrite(0, loggedSize)
		w.overwrite(1, streamedSize)
		w.sync()
	})...)
	for i := range 2 {
		if vs, err := r.store.Versions(stripeKey(i)); cmp.Or(err, w.err) != nil || !vs[0].Fragmented() || r.store.Converting() {
			t.Fatal(vs, err, w.err)
		}
	}
	must(t, r.losesNothing("the end"))
	for some := range slices.Chunk(points, testseed.Steps(8, 3)) {
		r.survive(t, some[r.rng.IntN(len(some))])
	}
}

// Each flush is needed, and the check that TestCrashEverywhere makes after each phase notices if it is missing.
func TestPlantedBugsAreFound(t *testing.T) {
	for _, bug := range []struct{ phase, file string }{
		{"format 1", "/segments/N.data"},
		{"upgrade", "/segments/N.head"},
		{"upgrade", "/log"},
		{"upgrade", "/rfs-target.tmp"},
		{"upgrade", ""},
		{"conversion", "/sums"},
		{"stream", "/segments"},
		{"stream", "/segments/N.data"},
		{"log", "/log/N"},
		{"table", "/log/N"},
		{"checkpoint", "/segments/N.data"},
		{"checkpoint", "/sums"},
		{"checkpoint", "/log/N"},
		{"conversion-checkpoint", "/catalog"}, // the log stands in for the catalog until its file is used again
		{"checkpoint-busy checkpoint", "/catalog/N"},
	} {
		t.Run(bug.phase+bug.file, func(t *testing.T) {
			l := newLife(t)
			l.fs.skip.Store("")
			first, last, _ := strings.Cut(bug.phase, "-")
			for _, ph := range phases {
				if ph.name == first {
					l.fs.skip.Store("sync /target" + bug.file)
				}
				if ph.run(l.writer, l.fs); ph.name == cmp.Or(last, first) {
					break
				}
			}
			must(t, l.err)
			err := l.losesNothing("after " + bug.phase)
			if t.Log(err); err == nil {
				t.Error("the bug is not found")
			}
		})
	}
}

// A diskFault makes operations fail from some step on.
type diskFault struct {
	errno syscall.Errno
	want  error
	ops   []vfs.Op
	times int
}

var diskFaults = []diskFault{
	{syscall.ENOSPC, rfs.ErrNoSpace, []vfs.Op{vfs.OpWrite, vfs.OpCreate, vfs.OpTruncate, vfs.OpRename}, 0},
	{syscall.EIO, syscall.EIO, []vfs.Op{vfs.OpSync}, 1}, // Linux reports a failed write-back once
}

// during runs work with the fault from the n-th of its operations on. It returns the name of that step, or "" if there
// are fewer.
func (f diskFault) during(t *testing.T, d *vfs.Disk, n int64, work func() error) (step string) {
	t.Helper()
	var count atomic.Int64
	struck := make(chan string, 1)
	d.OnOp(func(op vfs.Op, name string) {
		if slices.Contains(f.ops, op) && count.Add(1) == n {
			for _, op := range f.ops {
				d.Inject(vfs.Rule{Op: op, Err: f.errno, Times: f.times, Short: n%2 == 0})
			}
			struck <- fmt.Sprintf("%v at step %d, %s", f.errno, n, stepName(op, name))
		}
	})
	err := work()
	if len(struck) > 0 {
		step = <-struck
	}
	if err != nil && (!errors.Is(err, f.want) || chunkstore.Damaged(err)) {
		t.Errorf("%s: %v", step, err)
	}
	return step
}

// The disk fills up or fails a flush at any step. The store says so, and loses nothing that was synced.
func TestFaultEverywhere(t *testing.T) {
	for _, f := range diskFaults {
		for n, step := int64(1), "the first"; step != ""; n += testseed.Steps[int64](11, 1) {
			l := newLife(t)
			var p crashPoint
			step = f.during(t, l.disk, n, func() error {
				for _, ph := range phases {
					ph.run(l.writer, l.fs)
				}
				p = l.point("")
				return cmp.Or(l.err, l.writer.store.Close())
			})
			p.at = step
			l.survive(t, p)
		}
	}
}

// The same faults strike Open and Rebuild.
func TestFaultInRecovery(t *testing.T) {
	l := newLife(t)
	killed := l.interrupted(t, "busy checkpoint")
	for _, f := range diskFaults {
		for n, step := int64(1), "the first"; step != ""; n += testseed.Steps[int64](11, 1) {
			p, o, d := killed, l.o, killed.disk.Fork()
			o.FS, p.disk = d, d
			step = f.during(t, d, n, func() error {
				s, err := chunkstore.Open(o)
				if err != nil {
					return err
				}
				if err := s.Close(); err != nil {
					return err
				}
				p.rebuilding = true
				_, err = chunkstore.Rebuild(t.Context(), o, nil)
				return err
			})
			p.at, p.closed = step, true
			l.survive(t, p)
		}
	}
}

// Pebble would end the process if it saw that it cannot begin its next log.
func TestIndexFaultsEndOnlyTheStore(t *testing.T) {
	for _, rule := range []vfs.Rule{{Op: vfs.OpCreate, Path: "*.log"}, {Op: vfs.OpSync, Path: "*.log"}, {Op: vfs.OpSync, Path: "index"}} {
		l := newLife(t)
		phases[0].run(l.writer, l.fs)
		rule.Err = syscall.ENOSPC
		l.disk.Inject(rule)
		l.do(l.writer.store.FlushTables)
		l.sync()
		wantRemedy(t, l.err, rfs.ErrNoSpace, "out of service")
		l.survive(t, l.point(fmt.Sprint(rule)))
	}
}
