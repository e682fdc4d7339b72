package chunkstore_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"testing"

	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/base/testseed"
	"rfs/internal/vfs"
)

// randomStep changes the store in one way, syncs it, or does a piece of background work.
func (w *writer) randomStep() {
	switch w.rng.IntN(24) {
	case 0, 1:
		w.do(w.store.FlushIndex)
	case 2:
		w.do(w.store.FlushTables)
	case 3:
		w.do(w.store.Checkpoint)
	case 4:
		release(w.store)
	case 5:
		w.do(w.store.DiscardNow)
	case 6, 7:
		w.sync()
	default:
		w.randomChange()
	}
}

// A crash at any moment of a random history may lose or tear any unflushed sectors. The store then has everything that
// an acknowledged Sync covered, and each other version whole or not at all.
func TestCrashRandom(t *testing.T) {
	first := testseed.Of(t)
	for seed := first; seed < first+testseed.Steps[uint64](8, 40); seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			d := vfs.NewDisk(0)
			o := crashOptions(d)
			if o.Hold = seed%3 == 0; seed%5 == 0 {
				o = o.WithSegmentFiles(1)
			}
			r := newCrashRun(t, d, o, seed)
			w := r.newWriter(5)
			for step := range 100 {
				if step == []int{0, 20, 40, -1}[seed%4] {
					w.do(r.store.Upgrade)
				} else if step%8 == 0 {
					w.do(func() error { return r.store.Convert(2) })
				}
				w.randomStep()
				if must(t, w.err); step%25 != 24 {
					continue
				}
				p := r.point(fmt.Sprint("step ", step))
				if r.rng.IntN(2) == 0 {
					again := r.recoveryPoints(t, p.after(powerCuts[r.rng.IntN(len(powerCuts))], r.rng), false)
					p = again[r.rng.IntN(len(again))]
				}
				r.survive(t, p)
			}
		})
	}
}

// The upgrade, the conversion, checkpoints, releases and a scrub run beside writers.
func TestCrashBesideWriters(t *testing.T) {
	first := testseed.Of(t)
	for seed := first; seed < first+testseed.Steps[uint64](1, 20); seed++ {
		d := vfs.NewDisk(0)
		o := crashOptions(d)
		o.Hold = seed%2 == 1
		r := newCrashRun(t, d, o, seed)
		const writers, steps = 4, 80
		for range writers {
			r.newWriter(4)
		}
		var wg sync.WaitGroup
		var mu sync.Mutex
		var points []crashPoint
		stepped := make(chan struct{}, writers)
		for i, w := range r.writers {
			wg.Go(func() {
				for step := range steps {
					stepped <- struct{}{}
					if w.randomStep(); step%30 == 15+i {
						mu.Lock()
						points = append(points, r.point(fmt.Sprintf("seed %d, step %d", seed, step)))
						mu.Unlock()
					}
				}
			})
		}
		var errs []error
		for step := range writers * steps {
			switch <-stepped; {
			case step == 60:
				errs = append(errs, r.store.Upgrade())
			case step%10 == 0:
				errs = append(errs, r.store.Convert(1))
			case step%40 == 1:
				res, err := r.store.Scrub(chunkstore.ScrubPlace{}, 1<<30)
				if errs = append(errs, err); len(res.Bad) > 0 {
					t.Error("the scrub finds", res.Bad)
				}
			}
		}
		wg.Wait()
		for _, w := range r.writers {
			errs = append(errs, w.err, storetest.Compare(r.store, w.model.Now(), w.keys))
		}
		release(r.store)
		must(t, append(errs, r.store.Settle(), r.store.Sync(t.Context()))...)
		o.FS = d.Fork()
		must(t, agrees(r.store, o), r.store.Close())
		r.survive(t, points...)
	}
}

// A power cut tears all pages of a new generation of the log. Open uses that generation again, so the pages must go: the
// next torn write could complete one of them.
func TestTornPagesDoNotStay(t *testing.T) {
	d, o, s := convertedStore(t, 1, 100)
	next, torn := otherLog(s.LogFile()), []byte("most of a page")
	o.FS = d.CrashClone(vfs.Crash{}, nil)
	must(t, vfs.WriteFile(o.FS, "", next, append(make([]byte, 5*4096), torn...)))
	storetest.Reopen(t, o)
	if b, err := vfs.ReadFile(o.FS, next); err != nil || bytes.Contains(b, torn) {
		t.Error("the torn page is still there:", err)
	}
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
		if s.WasComplete(storetest.Tag(2)) || !s.WasComplete(storetest.Tag(1)) {
			t.Error("the store remembers the lost write, or has forgotten the other")
		}
	}
	if s.Recovery().Lost != 0 {
		t.Error("lost again:", s.Recovery())
	}
}

// A process is killed just after it has made a segment. Its successor fills the segment, so it must flush the name.
func TestKilledBeforeASegmentIsDurable(t *testing.T) {
	d, o, s := convertedStore(t, 0, 0)
	var killed *vfs.Disk
	d.OnOp(func(op vfs.Op, name string) {
		if op == vfs.OpSync && name == "/target/segments" {
			killed = d.Fork()
		}
	})
	must(t, putFull(s, 1, 100))
	o.FS = killed
	s = storetest.Reopen(t, o)
	must(t, putFull(s, 1, 100))
	wantSound(t, s, o)
}
