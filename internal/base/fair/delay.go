package fair

import (
	"context"
	"time"
)

// A Delay is the wait of a request in the transport, before its handler began.
type Delay struct {
	Time   time.Duration
	Behind Key // of the request that began before it
}

// DelayOf returns the delay of a handler's request, or the zero Delay.
func DelayOf(ctx context.Context) Delay {
	if s, ok := ctx.Value(ContextKey{}).(interface{ FairDelay() Delay }); ok {
		return s.FairDelay()
	}
	return Delay{}
}

// leastDelay is the shortest Delay that Gate.Record counts. Shorter ones occur without overload.
const leastDelay = time.Millisecond

// Record adds the delay of a request to the gate's Waits.
func (g *Gate) Record(k Key, d Delay) {
	if d.Time < leastDelay {
		return
	}
	now := time.Now()
	g.mu.Lock()
	defer g.mu.Unlock()
	g.ledger.Add(k, d.Behind, now.Add(-d.Time), now)
}
