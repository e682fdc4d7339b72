package sim

import (
	"errors"
	"testing"
	"time"

	"rfs/client"
	"rfs/placement"
)

// Overlays that are not worth a fold stay for good. They outlast the loss of one target after the other, each with its
// rebuild, and a power cut.
func TestOverlaysThatStayAreRebuilt(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		a, want := s.actor("a"), letters(slots*stripeSize)
		f := a.open("db", client.OpenWrite)
		_, err := f.WriteAt(s.ctx, want, 0)
		s.must(errors.Join(err, f.Sync(s.ctx)))
		for off := 100; off < len(want); off += stripeSize {
			want[off] = '!'
			_, err = f.WriteAt(s.ctx, want[off:][:1], int64(off))
			s.must(errors.Join(err, f.Sync(s.ctx)))
		}
		time.Sleep(10 * time.Second)
		for i := range int(s.c.scheme.M) + 1 {
			s.must(s.c.lose(s.ctx, s.c.stores[i], s.c.rand(i)))
			s.must(s.c.heal(s.ctx))
		}
		s.powerCut(a)
		s.actor("b").expect("db", want)
	})
}
