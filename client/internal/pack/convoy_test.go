package pack

import (
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestConvoysFollowTheCrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const trip = time.Millisecond
		var c Convoys
		// run has ranks sync 100 files each. They begin a little apart.
		run := func(ranks int, unchanged bool) (queued, packs int32, took time.Duration) {
			var adds, writes atomic.Int32
			var all sync.WaitGroup
			began := time.Now()
			for i := range ranks {
				all.Go(func() {
					time.Sleep(time.Duration(i) * trip / 100)
					for range 100 {
						end := c.Begin(t.Context(), func() { adds.Add(1) }, func() { writes.Add(1); time.Sleep(trip) })
						time.Sleep(trip)
						end()
						c.Note(unchanged)
					}
				})
			}
			all.Wait()
			return adds.Load(), writes.Load(), time.Since(began).Truncate(trip)
		}
		for _, x := range []struct {
			what          string
			ranks         int
			unchanged     bool
			queued, packs int32         // at least, and at most
			took          time.Duration // at most
		}{
			{"files that change again", 16, false, 0, 0, 100 * trip},
			{"too few ranks", leastCrowd - 1, true, 0, 0, 100 * trip},
			{"a crowd", 16, true, 1580, 102, 206 * trip},
			{"one rank is left", 1, true, 0, 1, 103 * trip},
		} {
			if queued, packs, took := run(x.ranks, x.unchanged); queued < x.queued || packs > x.packs || took > x.took {
				t.Errorf("%d files in %d packs took %v, want %+v", queued, packs, took, x)
			}
		}
	})
}
