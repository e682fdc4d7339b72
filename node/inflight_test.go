package node

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestTimePassesWhileATargetWaitsForItsRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, began := inFlight{empty: make(chan struct{}, 1)}, time.Now()
		for _, d := range []time.Duration{time.Second, time.Minute} {
			if !f.enter() {
				t.Fatal("a request is refused before the drain")
			}
			time.AfterFunc(d, f.leave)
		}
		time.AfterFunc(2*time.Second, func() {
			if f.enter() {
				t.Error("a request enters during the drain")
			}
		})
		if f.drain(); time.Since(began) != time.Minute || f.enter() {
			t.Errorf("the drain ends after %v, with a count of %d", time.Since(began), f.n.Load()-draining)
		}
	})
}
