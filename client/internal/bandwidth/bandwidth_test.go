package bandwidth

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/internal/base/fair"
)

func TestRanksShareTheLowerLimitAndFollowItsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l Limits
		var calls atomic.Int64
		l.Set([]fair.Limit{{Job: 2, Bandwidth: 1}})
		for range 16 {
			go func() {
				for l.Await(t.Context(), fair.Key{User: 1, Job: 2}, 1, 1000, time.Hour) == nil {
					calls.Add(1)
				}
			}()
		}
		time.Sleep(time.Second)
		for _, c := range []struct{ user, job, want int64 }{{1e6, 1e5, 100}, {1e6, 1e4, 10}, {1e6, 5e5, 500}} {
			l.Set([]fair.Limit{{User: 1, Bandwidth: c.user}, {Job: 2, Bandwidth: c.job}, {User: 9, Bandwidth: 1}})
			calls.Store(0)
			time.Sleep(time.Second)
			if got := calls.Load(); got < c.want-2 || got > c.want+2 {
				t.Errorf("%+v: %d calls in a second", c, got)
			}
		}
	})
}

// Each client may begin a call every 0.8 s. In step, they would begin twice their number within some seconds.
func TestTheClientsOfAJobDoNotMoveInWaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const clients, size = 80, 800
		var calls atomic.Int64
		for i := range clients {
			l := &Limits{Advance: (float64(i) + 0.5) / clients}
			l.Set([]fair.Limit{{Job: 2, Bandwidth: 1000}})
			go func() {
				for l.Await(t.Context(), fair.Key{Job: 2}, 1, size, time.Hour) == nil {
					calls.Add(1)
				}
			}()
		}
		for second := range 5 {
			time.Sleep(time.Second)
			if got := calls.Swap(0); got != clients*1000/size {
				t.Errorf("%d calls in second %d, want %d", got, second, clients*1000/size)
			}
		}
	})
}

func TestWhatEndsAWait(t *testing.T) {
	for name, end := range map[string]func(*Limits, context.CancelFunc){
		"lifted":    func(l *Limits, _ context.CancelFunc) { l.Set(nil) },
		"recall":    func(l *Limits, _ context.CancelFunc) { l.Exempt(7) },
		"cancelled": func(_ *Limits, cancel context.CancelFunc) { cancel() },
		"patience":  func(*Limits, context.CancelFunc) { time.Sleep(time.Minute) },
	} {
		synctest.Test(t, func(t *testing.T) {
			var l Limits
			l.Set([]fair.Limit{{User: 1, Bandwidth: 1}})
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			ended := make(chan error, 2)
			for range 2 {
				go func() { ended <- l.Await(ctx, fair.Key{User: 1}, 7, 1<<20, time.Minute) }()
			}
			defer l.Exempt(8)()
			if synctest.Wait(); len(ended) != 1 || <-ended != nil {
				t.Fatalf("%s: exactly one call should have begun", name)
			}
			end(&l, cancel)
			if synctest.Wait(); len(ended) != 1 || (<-ended != nil) != (name == "cancelled") {
				t.Errorf("%s: the wait has not ended, or with the wrong result", name)
			}
		})
	}
}

func TestAKilledJobLeavesNoDebt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, k := Limits{Advance: 1}, fair.Key{Job: 2}
		l.Set([]fair.Limit{{Job: 2, Bandwidth: 1000}})
		var kills []context.CancelFunc
		for range 100 {
			ctx, kill := context.WithCancel(t.Context())
			kills = append(kills, kill)
			go func() {
				if l.Await(ctx, k, 1, 1000, time.Hour) == nil {
					t.Error("a call has begun")
				}
			}()
			synctest.Wait()
		}
		for _, kill := range slices.Backward(kills) {
			kill()
			synctest.Wait()
		}
		began := time.Now()
		if err := l.Await(t.Context(), k, 1, 1000, time.Hour); err != nil || time.Since(began) != time.Second {
			t.Errorf("the next call has waited for %v: %v", time.Since(began), err)
		}
	})
}

func TestASyncPaysForWriteBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, k, began := Limits{}, fair.Key{Job: 2}, time.Now()
		l.Set([]fair.Limit{{Job: 2, Bandwidth: 1000}})
		for _, c := range []struct{ patience, want time.Duration }{{time.Hour, 0}, {0, 6 * time.Second}} {
			err := errors.Join(l.Await(t.Context(), k, 1, 3000, c.patience), l.AwaitOwed(t.Context(), k, 1))
			if err != nil || time.Since(began) != c.want {
				t.Errorf("%+v: the sync has returned after %v: %v", c, time.Since(began), err)
			}
		}
	})
}

// neededFrom is a fair.Debtor whose pages others need from some time on.
type neededFrom struct{ time.Time }

func (n neededFrom) MayOwe() bool { return time.Now().After(n.Time) }

func TestTheNextCallWaitsForOneThatOthersNeed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, began := Limits{Advance: 1}, time.Now()
		l.Set([]fair.Limit{{User: 1, Bandwidth: 100}})
		needed := context.WithValue(t.Context(), fair.ContextKey{}, neededFrom{began.Add(time.Second)})
		for i, ctx := range []context.Context{needed, t.Context()} {
			l.Await(ctx, fair.Key{User: 1}, 1, 1000, time.Hour)
			if got := time.Since(began).Round(time.Second).Seconds(); got != []float64{1, 20}[i] {
				t.Errorf("call %d begins after %v s", i, got)
			}
		}
	})
}
