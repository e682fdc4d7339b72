package chunkstore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

// crashOptions returns the options of a store so small that its history fills many
// segments and reuses extents.
func crashOptions(d *vfs.Disk) chunkstore.Options {
	o := storetest.Options(d, "/target")
	o.Capacity = chunkstore.MinCapacity
	return o.WithoutCheckpointer()
}

// A crashRun is a store on a simulated disk with its model. mu guards the history, which
// the disk's hook reads on any goroutine.
type crashRun struct {
	disk             *vfs.Disk
	o                chunkstore.Options
	store            *chunkstore.Store
	keys             []rfs.ShardKey
	rng              *rand.Rand
	tag              int
	steps, upgradeAt int

	mu     sync.Mutex
	model  *storetest.Model
	synced int // the last step whose Sync was acknowledged
}

func newCrashRun(t *testing.T, seed uint64) *crashRun {
	d := vfs.NewDisk(0)
	r := &crashRun{
		disk: d, o: crashOptions(d), keys: storetest.Keys()[:5], model: storetest.NewModel(),
		rng: rand.New(rand.NewPCG(seed, 99)), upgradeAt: []int{1, 20, 40, 1000}[seed%4],
	}
	if seed%5 == 0 {
		r.o = r.o.WithSegmentFiles(1)
	}
	r.store = storetest.Open(t, r.o)
	return r
}

// step changes the store in one way, or syncs it. The model changes first, under mu, so
// that the hook sees the step as begun while the store changes.
func (r *crashRun) step(t *testing.T) {
	t.Helper()
	if r.steps++; r.steps == r.upgradeAt {
		must(t, r.store.Upgrade())
	}
	switch r.rng.IntN(24) {
	case 0, 1:
		must(t, r.store.FlushIndex())
		return
	case 2:
		must(t, r.store.FlushTables())
		return
	case 3:
		must(t, r.store.Checkpoint())
		return
	case 4, 5, 6:
		must(t, r.store.Convert(2))
		return
	case 7, 8:
		last := len(r.model.States) - 1
		if err := r.store.Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		r.mu.Lock()
		r.synced = last
		r.mu.Unlock()
		return
	}
	r.mu.Lock()
	op := storetest.RandomStep(r.rng, r.model, r.keys, &r.tag, []int{12000, 12000, 60000, 200000}[r.rng.IntN(4)])
	r.mu.Unlock()
	if err := op(r.store); err != nil {
		t.Fatal(err)
	}
}

// A crashPoint is a disk after a crash, and the steps of the history that it must or may have.
type crashPoint struct {
	disk         *vfs.Disk
	synced, last int
	at           string
	closed       bool
}

func (r *crashRun) crash(c vfs.Crash, rng *rand.Rand, at string) crashPoint {
	r.mu.Lock()
	defer r.mu.Unlock()
	return crashPoint{disk: r.disk.CrashClone(c, rng), synced: r.synced, last: len(r.model.States) - 1, at: at}
}

// verify opens the crashed disk and compares it with the history. Then it writes to the store,
// which overwrites the space that recovery believes to be free, and compares again.
func (r *crashRun) verify(p crashPoint) error {
	o := r.o
	o.FS = p.disk
	// In format 2 a rebuilt index is as good as a recovered one.
	if id, _ := chunkstore.ReadIdentity(o.FS, o.Dir); id.Format > 1 && r.rng.IntN(3) == 0 {
		if _, err := chunkstore.Rebuild(context.Background(), o, nil); err != nil {
			return err
		}
	}
	s, err := chunkstore.Open(o)
	if err != nil {
		return err
	}
	if s.Clean() || s.Recovery().Clean && !p.closed {
		return errors.New("clean after a crash")
	}
	err = r.model.CompareCrashed(s, p.synced, p.last, r.keys)
	if err == nil {
		err = r.goOn(s, p)
	}
	if err = errors.Join(err, s.Convert(100), s.Close()); err != nil || s.Identity().Format == 1 {
		return err
	}
	if rep, err := chunkstore.Check(context.Background(), o, chunkstore.CheckOptions{}); err != nil || !rep.OK() {
		return errors.Join(err, fmt.Errorf("check: %+v", rep))
	}
	return nil
}

func (r *crashRun) goOn(s *chunkstore.Store, p crashPoint) error {
	for i := range 12 {
		key := rfs.ShardKey{Inode: 77, Stripe: uint32(i)}
		v, payload := storetest.RandomVersion(rand.New(rand.NewPCG(1, uint64(i))), key, storetest.Tag(1), 30000, 4)
		if err := s.Put(key, v, payload, storetest.CRCs(key, v, payload)); err != nil {
			return err
		}
	}
	return r.model.CompareCrashed(s, p.synced, p.last, r.keys)
}

// crashAgain lets recovery crash too, before one of its operations.
func (r *crashRun) crashAgain(p crashPoint, c vfs.Crash) crashPoint {
	var mu sync.Mutex
	first, n, at := p.disk, 0, 1+r.rng.IntN(40)
	first.OnOp(func(vfs.Op, string) {
		mu.Lock()
		defer mu.Unlock()
		if n++; n == at {
			p.disk = first.CrashClone(c, r.rng)
		}
	})
	o := r.o
	o.FS = first
	if s, err := chunkstore.Open(o); err == nil {
		_ = s.Close()
	}
	first.OnOp(nil)
	if n < at {
		// Recovery ended before the crash, and the store was closed.
		p.disk = first.CrashClone(c, r.rng)
		p.closed = true
	}
	return p
}

// A crash at any moment of a random history may lose or tear any unflushed sectors. The
// store then has everything that an acknowledged Sync covered, and each other version
// whole or not at all.
func TestCrashRandom(t *testing.T) {
	seeds := uint64(25)
	if testing.Short() {
		seeds = 5
	}
	crashes := 0
	first := testseed.Of(t)
	for seed := first; seed < first+seeds; seed++ {
		r := newCrashRun(t, seed)
		for range 100 {
			r.step(t)
			if r.rng.IntN(25) > 0 {
				continue
			}
			crashes++
			c := vfs.Crash{Keep: []int{0, 10, 50, 90, 100}[r.rng.IntN(5)], Tear: []int{0, 20}[r.rng.IntN(2)]}
			p := r.crash(c, r.rng, "")
			if r.rng.IntN(2) == 0 {
				p = r.crashAgain(p, c)
			}
			if err := r.verify(p); err != nil {
				t.Fatalf("-seed=%d: %+v: %v", seed, c, err)
			}
		}
		if err := r.store.Close(); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d crashes", crashes)
}

// If a crash keeps the index entry of a full version and loses its data, the version that it
// superseded is still there, however often the store is opened.
func TestCrashKeepsBase(t *testing.T) {
	d := vfs.NewDisk(0)
	o := crashOptions(d)
	s := storetest.Open(t, o)
	put := func(tag int, payload []byte) {
		t.Helper()
		v := chunkstore.Version{Tag: storetest.Tag(tag), Kind: chunkstore.Full, Length: uint32(len(payload))}
		if err := errors.Join(s.Put(faultKey, v, payload, storetest.CRCs(faultKey, v, payload)), s.Commit(faultKey, v.Tag, v.Kind)); err != nil {
			t.Fatal(err)
		}
	}
	put(1, []byte("old"))
	if err := s.Sync(t.Context()); err != nil {
		t.Fatal(err)
	}
	put(2, []byte("new"))
	if err := s.FlushIndex(); err != nil {
		t.Fatal(err)
	}
	for range 2 {
		d = d.CrashClone(vfs.Crash{}, nil)
		o.FS = d
		s = storetest.Reopen(t, o)
		buf := make([]byte, 10)
		res, err := s.Read(faultKey, chunkstore.ReadAt{N: 10}, buf)
		if err != nil || string(buf[:res.N]) != "old" || res.Tag != storetest.Tag(1) {
			t.Fatal(res, err)
		}
	}
	if s.Recovery().Lost != 0 {
		t.Error("lost again:", s.Recovery())
	}
}

// The store survives a crash before each single write, flush and name change of one history.
func TestCrashEverywhere(t *testing.T) {
	r := newCrashRun(t, 4242)
	var points []crashPoint
	rng := rand.New(rand.NewPCG(5, 5))
	var mu sync.Mutex
	n := 0
	r.disk.OnOp(func(op vfs.Op, name string) {
		mu.Lock()
		defer mu.Unlock()
		n++
		points = append(points, r.crash(vfs.Crash{Keep: []int{0, 50, 100}[n%3], Tear: n % 2 * 30}, rng, fmt.Sprintf("operation %d, %v %s", n, op, name)))
	})
	for range 150 {
		r.step(t)
	}
	r.disk.OnOp(nil)
	if err := r.store.Close(); err != nil {
		t.Fatal(err)
	}
	for _, p := range points {
		if err := r.verify(p); err != nil {
			t.Fatalf("crash before %s: %v", p.at, err)
		}
	}
	t.Logf("%d crash points", len(points))
	if len(points) < 100 {
		t.Errorf("only %d crash points", len(points))
	}
}
