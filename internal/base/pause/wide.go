package pause

import (
	"context"
	"math/rand/v2"
)

// A Wide is a context from which many goroutines derive short ones at once. Each of these takes its parent's lock twice, so a Wide has several parents.
type Wide struct {
	parents [32]context.Context
	cancels [32]context.CancelFunc // not called: the parents end with their own
}

// Widen returns the Wide of a context. It stays in memory until that ends.
func Widen(ctx context.Context) *Wide {
	w := new(Wide)
	for i := range w.parents {
		w.parents[i], w.cancels[i] = context.WithCancel(ctx)
	}
	return w
}

// Any returns a context that ends with the one that was widened, and has its values.
func (w *Wide) Any() context.Context { return w.parents[rand.N(len(w.parents))] }
