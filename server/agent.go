package server

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
	"rfs/internal/tenure"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// firstRetry and lastRetry bound the pause after a failed call to the metadata service.
const (
	firstRetry = 50 * time.Millisecond
	lastRetry  = time.Second
)

// An agent keeps the node's targets in the cluster:
//
//	register -> heartbeat each lease/6 -> { acknowledged:   serve for half a lease more
//	                                        newer map:      fetch it
//	                                        ended sessions: refuse them
//	                                        tenure ended:   fence the target, and claim a new one (tenure.go)
//	                                        declared down:  fence the target, register it again, and sync it }
type agent struct {
	beat    chan struct{} // asks for a heartbeat at once, because a target has failed
	cursor  uint32        // how far the agent has read the service's list of ended sessions
	lease   atomic.Int64
	freeing atomic.Bool // the last heartbeat reply said that the trash is about to free space
}

// Start registers the node and its targets, and returns when they serve requests. The caller must already be serving
// the node's listener, because peers call as soon as the node is registered. If the metadata service does not answer,
// or refuses a target as a copy, Start retries until ctx ends. Barred then returns the refusal.
func (s *Server) Start(ctx context.Context) error {
	var err error
	for _, t := range s.targets {
		if err == nil {
			err = s.retry(ctx, "register target", func() error { return s.claim(ctx, t, t.store.Clean()) })
		}
	}
	if err == nil {
		s.checkClock(ctx)
		err = s.retry(ctx, "heartbeat", func() error { return s.heartbeat(ctx) })
	}
	if err == nil && s.cmap.Load().Epoch == 0 {
		err = s.retry(ctx, "fetch the map", func() error { return s.fetchMap(ctx, 1) })
	}
	if err != nil {
		return err
	}
	s.wg.Go(s.heartbeats)
	if to, ok := s.opts.Meta.(lag.Leader); ok {
		s.wg.Go(func() { s.watchPaths(to) })
	}
	for _, t := range s.targets {
		if !s.upgradeStore(t) {
			s.wg.Go(func() { s.upgrader(t) })
		}
		s.wg.Go(func() { s.renewer(t) })
		s.wg.Go(t.janitor.Run)
		s.wg.Go(t.resync.Run)
		s.wg.Go(func() { s.releaser(t) })
		s.wg.Go(func() {
			t.scrub.Run()
			if t.failed.Load() == nil {
				t.scrub.Save()
			}
		})
	}
	return nil
}

// retry calls f until it succeeds, ctx ends, a target fails, or the metadata service returns a permanent error.
func (s *Server) retry(ctx context.Context, what string, f func() error) error {
	for again := (pause.Growing{First: firstRetry, Last: lastRetry}); ; {
		err := f()
		if err == nil || ctx.Err() != nil || errors.Is(err, rfs.ErrInvalid) || errors.Is(err, rfs.ErrExist) || errors.Is(err, rfs.ErrPermission) {
			return err
		}
		if s.Err() != nil {
			return err
		}
		if !errors.Is(err, tenure.ErrRefused) { // askForTenure logs that once
			s.log.Warn(what+" failed: trying again", "err", err)
		}
		if !pause.Until(ctx, again.Next(), nil) {
			return errors.Join(ctx.Err(), err)
		}
	}
}

// register adds a target to the map. A target that was down becomes up again, and must then be synced.
func (s *Server) register(ctx context.Context, t *target, clean, incomplete bool) error {
	capacity, used, err := t.measureSpace()
	if err != nil {
		return err
	}
	return s.opts.Meta.RegisterTarget(ctx, placement.Target{
		ID: t.id, Node: s.opts.Node.ID, Name: t.name, Capacity: capacity, Used: used, Weight: t.weight, State: placement.Up,
		Incomplete: incomplete,
	}, clean)
}

// heartbeats renews the node's lease until the server is closed.
func (s *Server) heartbeats() {
	for pause.Until(s.ctx, s.lease()/6, s.agent.beat) && s.ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(s.ctx, s.lease()/2)
		if err := s.heartbeat(ctx); err != nil && s.ctx.Err() == nil {
			s.log.Warn("heartbeat not acknowledged", "err", err)
		}
		cancel()
	}
}

// lease returns the lease duration from the last heartbeat reply.
func (s *Server) lease() time.Duration { return time.Duration(s.agent.lease.Load()) }

// heartbeat reports the state of all targets, and acts on the reply.
func (s *Server) heartbeat(ctx context.Context) error {
	var reports []attr.TargetReport
	records := make(map[rfs.TargetID]tenure.Record, len(s.targets))
	for id, t := range s.targets {
		r := s.reportOf(t)
		records[id] = t.tenant.next(t.store.Seq(), time.Since(t.started))
		r.Proof = s.proofOf(t, records[id], false)
		reports = append(reports, r)
	}
	sent := time.Now()
	rep, verdicts, err := s.sendReports(ctx, reports)
	if err != nil {
		for _, t := range s.targets {
			t.waitAnew(s.lease())
		}
		return err
	}
	s.agent.cursor = rep.Cursor
	s.agent.freeing.Store(rep.Freeing)
	if rep.EndedBelow != 0 {
		s.ended.reset(rep.EndedBelow, rep.Open)
	}
	if rep.EndedBelow != 0 || len(rep.Ended) > 0 {
		s.endSessions(rep.Ended)
		s.cached.end(s.ended.has)
		s.owners.forget(s.ended.has)
	}
	for id, t := range s.targets {
		if !s.keepsTenure(ctx, t, records[id], verdicts[id]) {
			continue
		}
		if slices.Contains(rep.Down, id) {
			s.registerAgain(ctx, t)
		} else {
			t.down.Store(false) // the reply to its registration may have been lost
		}
	}
	if rep.MapEpoch > s.cmap.Load().Epoch {
		s.refreshMap(ctx, rep.MapEpoch)
	}
	s.agent.lease.Store(int64(rep.Lease))
	for _, t := range s.targets {
		s.leaveIfCrowded(ctx, t, rep.Lease)
	}
	// A serving target's map is at most half a lease old: the takeover of a slot relies on that.
	if s.cmap.Load().Epoch < rep.MapEpoch {
		return nil
	}
	for _, t := range s.targets {
		if !t.down.Load() {
			t.serveUntil.Store(int64(sent.Add(rep.Lease / 2).Sub(t.started)))
		}
	}
	return nil
}

// reportOf returns the state of a target for the heartbeat. If the store returns an error, it marks the target as
// failed.
func (s *Server) reportOf(t *target) attr.TargetReport {
	r := attr.TargetReport{Target: t.id, Clock: t.newest.Get(), Starved: t.space.starved.Swap(false), Waits: t.waits()}
	r.Pace = t.disk.pace.measure(time.Since(t.started))
	if t.failed.Load() == nil {
		var err error
		if r.Capacity, r.Used, err = t.measureSpace(); err != nil {
			s.fail(t, err)
		}
	}
	if why := t.failed.Load(); why != nil {
		r.Failed, r.Detail = true, *why
	}
	return r
}

// registerAgain brings back a target that was declared down. It has kept its tenure, so it has lost no data, but
// it may have missed writes.
func (s *Server) registerAgain(ctx context.Context, t *target) {
	t.serveUntil.Store(0)
	t.down.Store(true)
	if t.failed.Load() != nil {
		return
	}
	if err := s.register(ctx, t, true, false); err != nil {
		if was := t.barred.Swap(&err); was == nil || (*was).Error() != err.Error() {
			s.log.Warn("target is down and could not be registered again", "target", t.name, "err", err)
		}
		return
	}
	t.barred.Store(nil)
	s.log.Info("target was declared down; it is registered again, and will be synced", "target", t.name)
	t.down.Store(false)
	s.refreshMap(ctx, s.cmap.Load().Epoch+1)
}
