package stripeio

import (
	"context"
	"time"

	"rfs/client/internal/work"
	"rfs/internal/base/pause"
)

// A target refuses all tags from before its start. If its clock is ahead, and the metadata replicas dispute the time,
// no writer can exceed that floor. The target must keep it, since the later clock may be the right one, and lowers it
// within seconds once the replicas agree (server/clock.go). So a write waits for that.

// floorPatience is how long a client waits for one such floor. Its own clock may be the wrong one, so writes then fail.
const floorPatience = time.Minute

// mustAwaitFloor reports whether the version was refused for a floor that is out of reach, and may still be lowered.
func (w *version) mustAwaitFloor() bool {
	floor := w.core.newer
	if floor.Session != 0 { // the tag of a write stays
		return false
	}
	err := w.ts.Clock.Observe(floor.HLC)
	if err == nil {
		return false
	}
	since, known := w.ts.farFloors.LoadOrStore(floor.HLC, time.Now())
	if !known {
		w.ts.log.Warn("writes wait for a target that has started with a later clock", "limit", floorPatience, "err", err)
	}
	return time.Since(since.(time.Time)) < floorPatience
}

// awaitFloor pauses, and then repeats the round.
func (w *version) awaitFloor(ctx context.Context, back *pause.Growing) error {
	if err := work.Pause(ctx, back.Next(), nil); err != nil {
		return err
	}
	w.core.repeat()
	return w.checkWanted()
}
