package sim

import (
	"bytes"
	"errors"
	"testing"

	"rfs/client"
	"rfs/placement"
)

func TestSyncDataOutlastsAPowerCut(t *testing.T) {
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
			s.must(errors.Join(err, f.SyncData(s.ctx)))
			_, err = f.WriteAt(s.ctx, w.bytes, int64(w.off))
			s.must(errors.Join(err, f.SyncData(s.ctx)))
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
