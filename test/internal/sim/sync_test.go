package sim

import (
	"bytes"
	"errors"
	"testing"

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
