package stripeio

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs/client/internal/targettest"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

// roundCounter counts the rounds of reportLags, each of which asks for the slow rails.
type roundCounter struct {
	transport.Transport
	rounds atomic.Int32
}

func (r *roundCounter) ReportLags(context.Context, []byte) error { return nil }

func (r *roundCounter) SlowRails() map[transport.Addr]string {
	r.rounds.Add(1)
	return nil
}

func TestAnIdleClientComparesNoTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r roundCounter
		_, o := startOver(t, func(c *targettest.Cluster, _ *arena.Arena) transport.Transport { r.Transport = c; return &r })
		o.ts.work.Go(func() { o.ts.reportLags(&r) })
		for range 2 {
			write(t, o, wire.Full, 0, 0, randomBytes(1, 1000))
			time.Sleep(time.Hour)
			if n := r.rounds.Swap(0); n == 0 || n > 10 {
				t.Errorf("%d rounds in the hour after a write", n)
			}
		}
	})
}
