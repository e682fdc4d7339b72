package work

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
)

// On a soft client a call and the calls that it makes itself share one timeout; other calls have their own.
func TestSoftTimeoutRunsOnceForACall(t *testing.T) {
	g := New(time.Hour)
	ctx, done := g.Call(g.Context())
	defer done()
	if ctx == g.Context() {
		t.Error("a call from the client's own context has no timeout")
	}
	inner, doneInner := g.Call(ctx)
	doneInner()
	if inner != ctx || ctx.Err() != nil {
		t.Errorf("an inner call has a timeout of its own, or its end ended the outer call: %v", ctx.Err())
	}
	other, doneOther := g.Call(t.Context())
	defer doneOther()
	if other == ctx {
		t.Error("two calls share a timeout")
	}
}

// A call ends with the soft timeout or with the group, and says which.
func TestWhyACallEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(time.Second)
		ctx, done := g.Call(t.Context())
		defer done()
		if err := Pause(ctx, time.Hour, nil); !errors.Is(err, rfs.ErrUnavailable) {
			t.Errorf("after the soft timeout: %v", err)
		}
		ctx, done = g.Call(t.Context())
		defer done()
		time.Sleep(time.Second) // as for a mutex
		if err := Acquire(ctx, semaphore.NewWeighted(1), 1); !errors.Is(err, rfs.ErrUnavailable) {
			t.Errorf("after the soft timeout of a call that has not asked for Done: %v", err)
		}
		ctx, done = g.Call(t.Context())
		defer done()
		g.Stop(rfs.ErrSessionLost)
		if err := Acquire(ctx, semaphore.NewWeighted(0), 1); !errors.Is(err, rfs.ErrSessionLost) {
			t.Errorf("after the end of the group: %v", err)
		}
	})
}
