package pause

import (
	"time"

	"rfs/internal/base/random"
)

// Growing is an exponential backoff: the pause between attempts doubles from First up to Last.
type Growing struct {
	First, Last time.Duration
	next        time.Duration
}

// Next returns the pause before the next try.
func (g *Growing) Next() time.Duration {
	d := max(g.next, g.First)
	g.next = min(2*d, g.Last)
	return d
}

// Reset makes the next pause the first one again.
func (g *Growing) Reset() { g.next = 0 }

// Jitter shortens d randomly by up to half, so that callers that failed together do not retry together.
func Jitter(d time.Duration) time.Duration { return d/2 + random.Duration(d/2+1) }
