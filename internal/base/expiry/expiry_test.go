package expiry

import (
	"testing"
	"testing/synctest"
	"time"
)

const (
	ms   = time.Millisecond
	life = 10 * ms
	over = 16 * ms // life in whole ticks of 4 ms, and one more
)

func TestAWait(t *testing.T) {
	const same = 7 + 256 // it has the slot of thread 7
	for _, x := range []struct {
		what          string
		before, later func(*Threads) // later runs 5 ms into the wait
		stall, want   time.Duration
	}{
		{what: "no thread", want: over},
		{what: "a thread that has gone on", before: func(t *Threads) { t.Mark(7); t.Clear(7) }, want: over},
		{what: "a thread that goes on", before: func(t *Threads) { t.Mark(7) }, later: func(t *Threads) { t.Clear(7) }, want: 5*ms + over},
		{what: "a thread with a later reply", before: func(t *Threads) { t.Mark(7) }, later: func(t *Threads) { t.Clear(7); t.Mark(7) }, want: 5*ms + over},
		{what: "a listing that goes on", before: func(t *Threads) { t.Mark(7) }, later: func(t *Threads) { t.Mark(7) }, want: 5*ms + Lag + over},
		{what: "a silent thread", before: func(t *Threads) { t.Mark(7); t.Clear(same) }, want: Lag + over},
		{what: "a displaced thread", before: func(t *Threads) { t.Mark(7); t.Mark(same); t.Clear(same) }, want: Lag + over},
		{what: "a thread without a number", before: func(t *Threads) { t.Mark(0); t.Clear(0) }, want: Lag + over},
		{what: "a kernel whose clock stands still", stall: 30 * ms, want: 30 * ms},
	} {
		synctest.Test(t, func(t *testing.T) {
			began := time.Now()
			threads := New(Clock{Tick: 4 * ms, Now: func() time.Duration {
				if time.Since(began) < x.stall {
					return 0
				}
				return time.Since(began).Truncate(4 * ms)
			}})
			if x.before != nil {
				x.before(threads)
			}
			if x.later != nil {
				time.AfterFunc(5*ms-1, func() { x.later(threads) })
			}
			for w := threads.Outlast(life); w.Left() > 0; {
				time.Sleep(w.Left())
			}
			if took := time.Since(began); took != x.want {
				t.Errorf("%s: the wait ends after %v, want %v", x.what, took, x.want)
			}
		})
	}
}

func TestAWaitNeedsARunningMount(t *testing.T) {
	ended := New(Clock{})
	ended.End()
	for _, threads := range []*Threads{Of(t.Context()), Of(With(t.Context(), ended))} {
		if w := threads.Outlast(life); w.Left() < time.Hour {
			t.Errorf("%v are left", w.Left())
		}
	}
}
