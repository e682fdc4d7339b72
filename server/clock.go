package server

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/internal/base/pause"
)

// A restart loses the floors that a target has promised, so it refuses all tags from before its start. Writers must
// exceed that first floor, and cannot if it lies far in the future. The server therefore checks it against the time on
// which the metadata replicas agree: before it serves, and again when its clock is set back.
//
// The first floor stays apart from the promises made since, so that lowering it breaks none of them.

// timeMeta is the optional part of Meta that tells the agreed time. Without it, a server has only its own clock.
type timeMeta interface {
	Time(ctx context.Context) (passed, latest time.Time, err error)
}

const (
	// clockSlack is how far the server's clock may be off. Writers take over the first floor, so this is less than the
	// metadata service allows them.
	clockSlack = hlc.MaxAhead / 3
	// clockEvery is how often the server looks at its clock, and how long it waits for the agreed time.
	clockEvery = 5 * time.Second
)

// firstFloor returns the tag up to which the target may have promised floors before its start.
func (t *target) firstFloor() rfs.Tag { return rfs.Tag{HLC: t.first.Load()} }

// checkClock corrects the first floors, and goes on doing so in the background.
func (s *Server) checkClock(ctx context.Context) {
	sure := s.correctFloors(ctx)
	s.wg.Go(func() {
		for pause.For(s.ctx, clockEvery) {
			for _, t := range s.targets {
				sure = sure && t.first.Load() <= hlc.FromTime(s.opts.Clock().Add(clockSlack))
			}
			sure = sure || s.correctFloors(s.ctx)
		}
	})
}

// correctFloors reports whether the replicas were sure of the time.
func (s *Server) correctFloors(ctx context.Context) (sure bool) {
	latest, sure := s.latestTime(ctx)
	for _, t := range s.targets {
		// Report the newest stored tag again after a restart: its writer may be dead, and a truncation needs a higher
		// tag. Skip a value far in the future, because the metadata service would ignore it, and it would mask all
		// later values.
		stored := t.store.Recovery().Clock
		if stored >= hlc.FromTime(latest.Add(hlc.MaxAhead/2)) {
			stored = 0
		}
		t.newest.Raise(stored)
		first := t.first.Load()
		switch ahead := hlc.Time(first).Sub(latest); {
		case ahead > clockSlack && first > stored:
			s.log.Warn("the target has started with a clock that is ahead: it uses the cluster's time instead",
				"target", t.name, "by", ahead.Round(time.Second))
			t.first.Store(max(hlc.FromTime(latest), stored))
		case ahead < -clockSlack: // a lone replica may be the one that is wrong, but writers have reached stored
			t.first.Store(max(first, stored))
		}
	}
	return sure
}

// latestTime returns the upper bound of the agreed time, or else the server's own time.
func (s *Server) latestTime(ctx context.Context) (_ time.Time, sure bool) {
	meta, ok := s.opts.Meta.(timeMeta)
	if !ok {
		return s.opts.Clock(), true
	}
	ctx, cancel := context.WithTimeout(ctx, clockEvery)
	defer cancel()
	passed, latest, err := meta.Time(ctx)
	if err != nil {
		s.log.Debug("clock not checked yet", "err", err)
		return s.opts.Clock(), false
	}
	return latest, passed.Equal(latest)
}
