package pause

import (
	"context"
	"math/rand/v2"
)

// A Wide spreads one context over several equivalent ones, to avoid lock contention. Deriving and cancelling a
// context both lock its parent, which is slow when many goroutines share that parent.
type Wide struct {
	parents [32]context.Context
	cancels [32]context.CancelFunc // never called: the parents end with the widened context
}

// Widen returns a Wide for ctx. Its contexts stay in memory until ctx ends.
func Widen(ctx context.Context) *Wide {
	w := new(Wide)
	for i := range w.parents {
		w.parents[i], w.cancels[i] = context.WithCancel(ctx)
	}
	return w
}

// Any returns a random one of the contexts. It has the values of the original context, and ends with it.
func (w *Wide) Any() context.Context { return w.parents[rand.N(len(w.parents))] }
