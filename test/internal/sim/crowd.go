package sim

import (
	"context"
	"time"

	"rfs/internal/base/pause"
)

// Once in a run, all clients create and remove files in a separate directory. Each mostly uses its own names, so that
// the directory is delegated to them jointly. The names are numbered after those of made.go, and are checked in the
// same way. The files belong to a different user, who has no quota limit.
const (
	crowdNames = 8 * clients
	allNames   = madeNames + crowdNames
	crowdUser  = 1
	crowdTime  = 1500 * time.Millisecond
	// nameTime is how long a client keeps using one name. By the time it returns to that name, it has released its
	// claim.
	nameTime = 100 * time.Millisecond
)

// crowds reports whether the clients are working in the crowd's directory now. The first client starts this phase at a
// random step.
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

// crowdInOrder removes all of the client's names and recreates them in order, so that the client claims names in
// advance.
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
