package link

import (
	"context"
	"sync"
	"testing"
	"time"

	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

func TestHandlerContext(t *testing.T) {
	var c handlerCtx
	c.begin(0, fair.Key{}, trace.Name{ID: 5}, nil)
	child, cancel := context.WithCancel(&c)
	defer cancel()
	if c.Err() != nil || transport.TraceID(child) != 5 {
		t.Fatal("not a fresh context")
	}
	c.cancel(context.Canceled)
	<-c.Done()
	<-child.Done()
	c.end()
	c.begin(3_600_000, fair.Key{}, trace.Name{ID: 6}, nil) // the next request's
	if c.Err() != nil {
		t.Error("ended before it began")
	}
	if d, ok := c.Deadline(); !ok || time.Until(d) < 50*time.Minute {
		t.Errorf("deadline %v, %v", d, ok)
	}
	select {
	case <-c.Done():
		t.Error("ended before it began")
	default:
	}
	// A derived context that the handler did not cancel ends with the handler.
	forgotten, cancel := context.WithCancel(&c)
	defer cancel()
	c.end()
	<-forgotten.Done()
	c.begin(0, fair.Key{}, trace.Name{ID: 0}, nil)
	c.cancel(context.Canceled)
	if c.Err() == nil {
		t.Error("cancel did nothing")
	}
	c.end()
}

// Contexts that derive from a request's end with it, also when the next request has begun before they hear of that.
func TestContextUsedAgain(t *testing.T) {
	var c handlerCtx
	var derived sync.WaitGroup
	for i := range 5000 {
		c.begin(0, fair.Key{}, trace.Name{ID: 0}, nil)
		for range 4 {
			ctx, cancel := context.WithCancel(&c)
			derived.Go(func() {
				defer cancel()
				if <-ctx.Done(); ctx.Err() == nil {
					t.Error("the context has ended without an error")
				}
			})
		}
		if i%2 == 0 {
			c.cancel(context.Canceled)
		}
		c.end()
	}
	derived.Wait()
}
