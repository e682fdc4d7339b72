package chunkstore_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

// The crash tests share one method. Writers change a store and keep models of their histories. A crashPoint is a copy of
// the disk at some moment, with the steps that each writer had synced and begun by then. When the writers have ended,
// the test cuts the power of the copies or just opens them, and compares them with the models.

// crashOptions returns the options of a store so small that its history fills many segments and reuses extents.
func crashOptions(d vfs.FS) chunkstore.Options {
	o := storetest.Options(d, "/target")
	o.Capacity = chunkstore.MinCapacity
	return o.WithoutCheckpointer()
}

// A writer changes the shards of its own inodes, on one goroutine. It does nothing after its first error.
type writer struct {
	store         *chunkstore.Store
	model         *storetest.Model
	keys          []rfs.ShardKey
	rng           *rand.Rand
	tag           int
	synced, begun atomic.Int64 // steps of the model
	err           error
}

// do changes the store, after the caller has changed the model.
func (w *writer) do(change func() error) {
	if w.err == nil {
		w.begun.Store(int64(len(w.model.States) - 1))
		w.err = change()
	}
}

func (w *writer) sync() {
	if w.do(func() error { return w.store.Sync(context.Background()) }); w.err == nil {
		w.synced.Store(w.begun.Load())
	}
}

// put stores a Full version of n bytes.
func (w *writer) put(key rfs.ShardKey, n int, state chunkstore.State) rfs.Tag {
	if !slices.Contains(w.keys, key) {
		w.keys = append(w.keys, key)
	}
	w.tag++
	v, p := chunkstore.Version{Tag: storetest.Tag(w.tag), Kind: chunkstore.Full, State: state, Length: uint32(n)}, storetest.Bytes(w.rng, n)
	w.model.Put(key, v, p)
	w.do(func() error { return w.store.Put(key, v, p, storetest.CRCs(key, v, p)) })
	return v.Tag
}

func (w *writer) commit(key rfs.ShardKey, tag rfs.Tag) {
	w.model.Commit(key, tag, chunkstore.Full)
	w.do(func() error { return w.store.Commit(key, tag, chunkstore.Full) })
}

func (w *writer) drop(key rfs.ShardKey, tag rfs.Tag) {
	w.model.DropWhere(key, func(v storetest.Stored) bool { return v.Tag == tag })
	w.do(func() error { return w.store.Drop(key, tag, chunkstore.Full) })
}

func (w *writer) randomChange() {
	op := storetest.RandomStep(w.rng, w.model, w.keys, &w.tag, []int{12000, 12000, 60000, 200000}[w.rng.IntN(4)])
	w.do(func() error { return op(w.store) })
}

func release(s *chunkstore.Store) {
	mark, _ := s.Held()
	s.Release(mark)
}

// A crashRun is a store on a simulated disk, with its writers.
type crashRun struct {
	disk    *vfs.Disk
	o       chunkstore.Options
	store   *chunkstore.Store
	writers []*writer
	rng     *rand.Rand
}

// newCrashRun formats and opens a store. o.FS is d, or wraps it.
func newCrashRun(t *testing.T, d *vfs.Disk, o chunkstore.Options, seed uint64) *crashRun {
	must(t, chunkstore.Format(crashOptions(d)))
	return &crashRun{disk: d, o: o, store: storetest.Reopen(t, o), rng: rand.New(rand.NewPCG(seed, 99))}
}

func (r *crashRun) newWriter(shards int) *writer {
	w := &writer{store: r.store, model: storetest.NewModel(), keys: storetest.Keys()[:shards], rng: rand.New(rand.NewPCG(r.rng.Uint64(), 0))}
	for i := range w.keys {
		w.keys[i].Inode += rfs.InodeID(2 * len(r.writers))
	}
	r.writers = append(r.writers, w)
	return w
}

type crashPoint struct {
	disk          *vfs.Disk
	synced, begun []int // by writer
	at            string
	rebuilding    bool // a Rebuild was interrupted, so the index may be missing
	closed        bool // a Close may have ended
}

// point may be called from any goroutine.
func (r *crashRun) point(at string) crashPoint {
	p := crashPoint{at: at}
	for _, w := range r.writers {
		p.synced = append(p.synced, int(w.synced.Load()))
	}
	p.disk = r.disk.Fork()
	for _, w := range r.writers {
		p.begun = append(p.begun, int(w.begun.Load()))
	}
	return p
}

// powerCuts lose all unflushed sectors, or reorder and tear them.
var powerCuts = []vfs.Crash{{}, {Keep: 50, Tear: 30}, {Keep: 92, Tear: 2}, {Keep: 100}}

func (p crashPoint) after(c vfs.Crash, rng *rand.Rand) crashPoint {
	p.disk, p.at = p.disk.CrashClone(c, rng), fmt.Sprintf("%s; power cut %+v", p.at, c)
	return p
}

var numbers = regexp.MustCompile(`\d+`)

// stepName names a kind of operation: it leaves out the numbers of files.
func stepName(op vfs.Op, name string) string {
	return op.String() + " " + numbers.ReplaceAllString(name, "N")
}

// beforeSteps runs work, and calls f before each operation that changes the disk. Without -seed, it does so only for the
// first one of each kind, and of Pebble's only for the flush of its manifest.
func beforeSteps(d *vfs.Disk, f func(step string), work func()) {
	var mu sync.Mutex
	seen, all, ended := map[string]bool{}, testseed.Steps(false, true), false
	d.OnOp(func(op vfs.Op, name string) {
		mu.Lock()
		defer mu.Unlock()
		step := stepName(op, name)
		pebbles := strings.Contains(name, "/index") && strings.Count(name, "/") > 2 && step != "sync /target/index/MANIFEST-N"
		if !ended && (all || !seen[step] && !pebbles) {
			seen[step] = true
			f(step)
		}
	})
	work()
	d.OnOp(nil)
	mu.Lock()
	defer mu.Unlock()
	ended = true
}

// recoveryPoints opens or rebuilds the store of p, and returns the points before the steps of that.
func (r *crashRun) recoveryPoints(t *testing.T, p crashPoint, rebuild bool) (points []crashPoint) {
	t.Helper()
	o, d := r.o, p.disk.Fork()
	o.FS = d
	var s *chunkstore.Store
	var err error
	beforeSteps(d, func(step string) {
		points = append(points, crashPoint{d.Fork(), p.synced, p.begun, p.at + "; again before " + step, rebuild, false})
	}, func() {
		if rebuild {
			_, err = chunkstore.Rebuild(t.Context(), o, nil)
		} else {
			s, err = chunkstore.Open(o)
		}
	})
	if s != nil {
		err = s.Close()
	}
	if err != nil {
		t.Fatalf("%s: %v", p.at, err)
	}
	return points
}

// survive verifies each point after a kill or one of the power cuts. With -seed it tries all of them.
func (r *crashRun) survive(t *testing.T, points ...crashPoint) {
	t.Helper()
	for _, p := range points {
		for _, i := range r.rng.Perm(len(powerCuts) + 1)[:testseed.Steps(1, len(powerCuts)+1)] {
			crashed := p
			if i < len(powerCuts) {
				crashed = p.after(powerCuts[i], r.rng)
			}
			must(t, r.verify(crashed, r.rng.IntN(3) == 0))
		}
	}
}

// verify opens the store of p and compares it with the histories. In format 2 a rebuilt index is as good as a recovered
// one. The store must then upgrade and convert, and account for each block.
func (r *crashRun) verify(p crashPoint, rebuild bool) (err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("%s; rebuild: %v: %w", p.at, rebuild, err)
		}
	}()
	ctx, o, d := context.Background(), r.o.WithoutCheckpointer(), p.disk.Fork()
	o.FS = d
	if _, err := d.Stat("/target/index"); err != nil && p.rebuilding {
		rebuild = true
	}
	if id, _ := chunkstore.ReadIdentity(d, o.Dir); id.Format > 1 && rebuild {
		if _, err := chunkstore.Rebuild(ctx, o, nil); err != nil {
			return err
		}
	}
	s, err := chunkstore.Open(o)
	if err != nil {
		return err
	}
	defer func() { _ = s.Close() }() // the copy of the disk is not used again
	if s.Recovery().Clean && !p.closed {
		return errors.New("clean after a crash")
	}
	if s.Recovery().Cut {
		return errors.New("a file counts as cut short")
	}
	// A discard and new versions destroy the blocks that recovery takes for free.
	err = s.DiscardNow()
	for i, n := range []int{1, 4096, 40_000, 9000} {
		key, payload := rfs.ShardKey{Inode: 77, Stripe: uint32(i)}, storetest.Bytes(r.rng, n)
		v := chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, State: chunkstore.Complete, Length: uint32(n), Owed: true}
		err = cmp.Or(err, s.Put(key, v, payload, storetest.CRCs(key, v, payload)))
	}
	for i, w := range r.writers {
		err = cmp.Or(err, w.model.CompareCrashed(s, p.synced[i], p.begun[i], w.keys))
	}
	release(s)
	if err := cmp.Or(err, s.Upgrade(), s.Settle(), s.Sync(ctx)); err != nil {
		return err
	}
	o.FS = d.CrashClone(vfs.Crash{}, nil) // recovery must have flushed all that it relies on
	return agrees(s, o)
}

// agrees compares what a store knows without a scan with a Check of a copy of its disk.
func agrees(s *chunkstore.Store, copied chunkstore.Options) error {
	prepared := 0
	for shard := range s.Unsettled() {
		prepared += len(slices.DeleteFunc(shard.Versions, func(v chunkstore.Version) bool { return v.State != chunkstore.Prepared }))
	}
	u, err1 := s.Stat()
	rep, err2 := chunkstore.Check(context.Background(), copied, chunkstore.CheckOptions{Data: true})
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	if !rep.OK() || rep.Unsynced > 0 || rep.Superseded > 0 || rep.Extents != u.Used || rep.Prepared != prepared {
		return fmt.Errorf("the store has %d bytes and %d prepared versions, and Check finds %+v", u.Used, prepared, rep)
	}
	return nil
}
