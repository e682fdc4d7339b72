package sim

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
)

func TestSyncOutlastsAPowerCut(t *testing.T) {
	tellSeed(t, 1, placement.Version7, func(s *story) {
		const size = stripeSize + cell + 200
		a, wants, other := s.actor("a"), map[string][]byte{}, bytes.Repeat([]byte{'y'}, 100)
		for _, w := range []struct {
			name  string
			off   int
			bytes []byte
		}{{"inside", cell, other}, {"end", size - 100, other}, {"zeros", size - 100, make([]byte, 100)}, {"longer", size - 50, other}} {
			f, want := a.open(w.name, client.OpenWrite), letters(max(size, w.off+len(w.bytes)))
			_, err := f.WriteAt(s.ctx, want[:size], 0)
			s.must(errors.Join(err, f.Sync(s.ctx)))
			_, err = f.WriteAt(s.ctx, w.bytes, int64(w.off))
			s.must(errors.Join(err, f.Sync(s.ctx)))
			copy(want[w.off:], w.bytes)
			wants[w.name] = want
		}
		s.powerCut(a)
		b := s.actor("b")
		for name, want := range wants {
			b.expect(name, want)
		}
	})
}

// A sync leaves out the targets without new bytes. These may lose a fold on top of which the synced bytes lie.
func TestSyncOnTopOfAFoldOutlastsAPowerCut(t *testing.T) {
	for _, writes := range variants(20, 18, 25, 40) { // the leaders fold 16
		tellSeed(t, uint64(writes), placement.Version7, func(s *story) {
			a, want := s.actor("a"), letters(stripeSize)
			f := a.open("db", client.OpenWrite)
			_, err := f.WriteAt(s.ctx, want, 0)
			s.must(errors.Join(err, f.Sync(s.ctx)))
			for i := range writes {
				want[2*i] = '!'
				_, err = f.WriteAt(s.ctx, want[2*i:][:1], int64(2*i))
				s.must(errors.Join(err, f.Sync(s.ctx)))
			}
			s.powerCut(a)
			s.actor("b").expect("db", want)
		})
	}
}

// syncAll writes and syncs all files at the same time. Each step of a file is an append with an fsync.
func (a actor) syncAll(files map[string][][]byte) {
	var all sync.WaitGroup
	for name, steps := range files {
		f := a.open(name, client.OpenWrite|client.OpenAppend)
		all.Go(func() {
			for _, p := range steps {
				_, err := f.WriteAt(a.s.ctx, p, 0)
				if err = errors.Join(err, f.Sync(a.s.ctx)); err != nil {
					a.s.Error(name, err)
				}
			}
		})
	}
	all.Wait()
}

// After an fsync in one round trip the targets have no COMMIT, and the service takes the last bytes for unsure. All
// lose their power then, one disk never comes back, and another dies later.
func TestASyncInOneTripOutlastsAPowerCutAndDisks(t *testing.T) {
	zeros, files := make([]byte, 100), map[string][][]byte{}
	for i := range 3 { // so that each kind meets the dead disks
		for kind, steps := range map[string][][]byte{
			"new":             {letters(100)},
			"appended":        {letters(cell + 5), letters(10), letters(10)},
			"zeros at last":   {append(letters(cell+100), zeros...)},
			"folded zeros":    append([][]byte{letters(cell + 5)}, slices.Repeat([][]byte{{'x', 0}}, 16)...),
			"zeros in a cell": {slices.Concat(letters(cell-100), zeros, letters(1))},
		} {
			files[fmt.Sprint(kind, i)] = steps
		}
	}
	for _, dead := range eachTarget() {
		tell(t, func(s *story) {
			a := s.actor("a")
			a.syncAll(files)
			a.m.host.Kill(true)
			s.c.cutPower(slices.Concat(s.c.stores, s.c.metas), s.c.rand(1), 0)
			for _, d := range s.c.metas {
				s.c.startMeta(d)
			}
			for i, d := range s.c.stores {
				if i != dead {
					s.c.startStore(s.ctx, d)
				}
			}
			s.must(s.c.awaitRebuild(s.ctx, s.c.stores[dead]))
			s.must(s.c.lose(s.ctx, s.c.stores[(dead+1)%targets], s.c.rand(2)))
			b := s.actor("b")
			for name, steps := range files {
				b.expect(name, slices.Concat(steps...))
			}
		})
	}
}

// The size of such an fsync can arrive without its bytes.
func TestAWriterDiesWithinASyncInOneTrip(t *testing.T) {
	tell(t, func(s *story) {
		a, b := s.actor("a"), s.actor("b")
		f := a.open("log", client.OpenWrite|client.OpenAppend)
		_, err := f.WriteAt(s.ctx, []byte("one\n"), 0)
		s.must(errors.Join(err, f.Sync(s.ctx)))
		for _, d := range s.c.stores {
			s.c.net.Cut(a.m.host.Name, d.name, time.Hour)
		}
		_, err = f.WriteAt(s.ctx, []byte("two\n"), 0)
		s.must(err)
		go func() { _ = f.Sync(a.m.host.Life) }()
		time.Sleep(100 * time.Millisecond)
		a.m.host.Kill(true)
		if at, err := b.Getattr(s.ctx, f.Inode()); at.Size != 8 {
			t.Errorf("the service has the size %d: %v", at.Size, err)
		}
		b.expect("log", []byte("one\n"))
		b.put("log", []byte("three\n"))
		b.expect("log", []byte("one\nthree\n"))
	})
}
