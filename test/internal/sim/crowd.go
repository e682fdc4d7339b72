package sim

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// Once in a run all clients make and remove files in one more directory, each mostly under names of its own, so that they have the directory
// jointly. The names follow those of made.go, and are checked like them. The files are another user's, whose quota has no limit.
const (
	crowdNames = 8 * clients
	allNames   = madeNames + crowdNames
	crowdUser  = 1
	crowdTime  = 1500 * time.Millisecond
	// nameTime is how long a client stays with a name. It comes back to it after it has given the claim back.
	nameTime = 100 * time.Millisecond
)

// crowds reports whether the clients are in the crowd's directory now. The first client begins that, sooner or later.
func (w *worker) crowds() bool {
	began := w.c.crowdBegan.Load()
	if began == nil && w.name == "client0" && !w.c.mixed && w.rng.IntN(steps/2) == 0 {
		began = new(time.Now())
		w.c.crowdBegan.Store(began)
	}
	return began != nil && time.Since(*began) < crowdTime
}

// crowd makes calls in the crowd's directory until the time is over.
func (w *worker) crowd(ctx context.Context) error {
	for w.crowds() {
		turn := int(time.Since(*w.c.crowdBegan.Load())/nameTime) + w.rng.IntN(2)
		o := &madeOp{name: madeNames + (turn*clients+w.number)%crowdNames, verb: []madeVerb{doMake, doRemove}[w.rng.IntN(2)]}
		if w.rng.IntN(16) == 0 {
			o.name, o.verb = madeNames+w.rng.IntN(crowdNames), []madeVerb{doMake, doRemove, doLook, doLook}[w.rng.IntN(4)]
		}
		if err := w.madeStep(ctx, o); err != nil {
			return err
		}
		if w.rng.IntN(16) == 0 {
			if err := w.crowdInOrder(ctx); err != nil {
				return err
			}
		}
		if w.gateway() != nil && w.rng.IntN(32) == 0 {
			if err := w.usePublished(ctx); err != nil {
				return err
			}
		}
		pause.For(ctx, millis(w.rng, 10))
	}
	return nil
}

// crowdInOrder removes all names of the client and makes them again, in their order, so that it claims them ahead.
func (w *worker) crowdInOrder(ctx context.Context) error {
	for _, verb := range []madeVerb{doRemove, doMake} {
		for name := w.number % clients; name < crowdNames; name += clients {
			if err := w.madeStep(ctx, &madeOp{name: madeNames + name, verb: verb}); err != nil {
				return err
			}
		}
	}
	return nil
}
