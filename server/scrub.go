package server

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/chunkstore"
	"rfs/internal/metrics"
	"rfs/internal/pause"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const (
	// scrubSave is the interval in which a target stores how far its scrub is.
	scrubSave = time.Minute
	// scrubRetry is the pause after a failed repair.
	scrubRetry = time.Minute
	// repairTries is how often a step tries to repair a version. A member that was late with a heartbeat is back in seconds.
	repairTries = 5
)

// A scrub reads all that a target stores, again and again:
//
//	wait until the plan says so (scrubPlan) -> wait until clients allow it (throttle) -> read and check 1 MiB
//	-> rebuild bad versions from the other members -> store now and then how far it is
type scrub struct {
	asked chan struct{} // an admin wants a pass now

	// rebuilt is ScrubState.Rebuilt as the server found it, until the target is in sync.
	rebuilt atomic.Bool

	// Only scrubber uses these.
	tried   time.Time       // when a repair was tried last
	turn    int             // counts the repairs that were tried again, so that all have their turn
	unequal []unequalStripe // to be settled

	blocks, bad, repaired, settled atomic.Int64 // since the server was made; for metrics

	mu    sync.Mutex // guards all below
	plan  scrubPlan
	saved time.Time // when plan was stored last; zero: store it soon
}

// loadScrub reads how far the scrub of an earlier server was.
func (s *Server) loadScrub(t *target) {
	st, err := t.store.ScrubState()
	if err != nil {
		s.log.Warn("state of the scrub cannot be read: it begins anew", "target", t.name, "err", err)
	}
	t.scrub.asked, t.scrub.plan.ScrubState = make(chan struct{}, 1), st
	t.scrub.rebuilt.Store(st.Rebuilt)
	if st.Pass.Begun.IsZero() {
		t.scrub.plan.Begin(time.Now(), false)
	}
}

// scrubber scrubs a target until the server is closed.
func (s *Server) scrubber(t *target) {
	for {
		pause, ok := s.awaitScrubStep(t)
		if !ok {
			break
		}
		s.scrubStep(t, max(pause, urgentPeriod))
	}
	if t.failed.Load() == nil {
		s.saveScrub(t)
	}
}

// awaitScrubStep waits until the target reads the next part. It returns the pause of the plan, or false if the server is closed before.
func (s *Server) awaitScrubStep(t *target) (pause time.Duration, ok bool) {
	pause = s.scrubPause(t)
	for due := time.Now().Add(pause); ; {
		now := time.Now()
		serves := t.outOfService(now) == ""
		if serves {
			s.retryRepairs(t, now)
		}
		left := due.Sub(now)
		switch {
		case left <= 0 && serves:
			return pause, true
		case left <= 0:
			left = s.opts.Tick
		}
		if !wait(s.ctx, min(left, scrubRetry), t.scrub.asked) {
			return 0, false
		}
		if s.scrubPause(t) == 0 {
			pause, due = 0, now
		}
	}
}

// scrubPause returns how long the target waits before it reads the next part.
func (s *Server) scrubPause(t *target) time.Duration {
	u, err := t.store.Stat()
	t.scrub.mu.Lock()
	defer t.scrub.mu.Unlock()
	switch {
	case err != nil:
		return scrubRetry
	case s.opts.ScrubEvery == 0 && !t.scrub.plan.Asked:
		return 1 << 62 // until an admin asks
	}
	return t.scrub.plan.pause(time.Now(), s.opts.ScrubEvery, u.Used)
}

// scrubStep reads and checks the next part, and has bad versions repaired. It waits for clients for a period at most.
func (s *Server) scrubStep(t *target, period time.Duration) {
	x := &t.scrub
	x.mu.Lock()
	from, pass := x.plan.Next, x.plan.Pass.Begun
	x.mu.Unlock()
	end, err := s.beginPiece(s.ctx, t, period)
	if err != nil {
		return
	}
	res, err := t.store.Scrub(from, scrubStep)
	end()
	if err != nil {
		if s.ctx.Err() == nil {
			t.statusOf(s, err)
			s.log.Warn("scrub cannot read the target: it tries again", "target", t.name, "err", err)
			wait(s.ctx, s.opts.Tick, nil)
		}
		return
	}
	x.blocks.Add(res.Blocks)
	var repaired []chunkstore.BadVersion
	for _, bad := range res.Bad {
		x.bad.Add(1)
		metrics.CRCFailures.WithLabelValues("disk", t.label).Inc()
		if s.repairSoon(t, &bad) {
			repaired = append(repaired, bad)
		}
	}
	odd := s.checkParity(t, res.Full)
	res.Bad, repaired = append(res.Bad, odd...), append(repaired, odd...)
	x.settled.Add(int64(len(odd)))
	missing := s.compareSlots(t, from, &res)
	res.Bad, repaired = append(res.Bad, missing...), append(repaired, missing...)
	now := time.Now()
	x.mu.Lock()
	if !x.plan.Pass.Begun.Equal(pass) { // an admin has asked for a new one
		x.mu.Unlock()
		return
	}
	x.plan.add(&res, now)
	x.plan.repaired(repaired)
	save := len(res.Bad) > 0 && len(x.plan.Found) <= maxFindings || res.End || now.Sub(x.saved) >= scrubSave
	x.mu.Unlock()
	if save {
		s.saveScrub(t)
	}
}

// repairSoon is repairFound with more tries.
func (s *Server) repairSoon(t *target, bad *chunkstore.BadVersion) bool {
	again := pause.Growing{First: s.opts.Tick, Last: s.opts.Tick << repairTries}
	for range repairTries {
		if s.repairFound(t, bad) {
			return true
		}
		if !wait(s.ctx, again.Next(), nil) {
			break
		}
	}
	return false
}

// retryRepairs tries the repairs again that failed, because members were down. When maxFindings of them have failed once more, the others wait
// for the next turn.
func (s *Server) retryRepairs(t *target, now time.Time) {
	x := &t.scrub
	x.mu.Lock()
	bad := x.plan.toRepair()
	x.mu.Unlock()
	if len(bad) == 0 || now.Sub(x.tried) < scrubRetry {
		return
	}
	var whole []chunkstore.BadVersion
	for i := 0; i < len(bad) && i-len(whole) < maxFindings; i++ {
		b := bad[x.turn%len(bad)]
		if x.turn++; s.repairFound(t, &b) {
			whole = append(whole, b)
		}
	}
	x.mu.Lock()
	x.plan.repaired(whole)
	x.mu.Unlock()
	s.saveScrub(t)
}

// repairFound rebuilds a version that the scrub found bad, and reads it again. It reports whether
// nothing bad is left.
func (s *Server) repairFound(t *target, bad *chunkstore.BadVersion) bool {
	m := s.cmap.Load()
	pool := m.Pool(bad.Pool)
	t.scrub.tried = time.Now()
	if pool == nil || int(bad.Slot) >= len(pool.Slots) {
		return false
	}
	c := wire.Common{Key: bad.Key, Pool: bad.Pool, Slot: bad.Slot, Epoch: pool.Slots[bad.Slot].Epoch}
	s.repairCorrupt(t, c, stripe.ID{Tag: bad.Tag, Kind: wireKind(bad.Kind)})
	if err := t.store.Verify(bad.Key, bad.Tag, bad.Kind); err != nil && !errors.Is(err, chunkstore.ErrGone) {
		return false
	}
	t.scrub.repaired.Add(1)
	return true
}

// restored notes versions that a target with a new index has got from the others. Some of them may have been written while it was down.
func (x *scrub) restored(back []chunkstore.BadVersion) {
	if len(back) == 0 || !x.rebuilt.Load() {
		return
	}
	x.bad.Add(int64(len(back)))
	x.repaired.Add(int64(len(back)))
	x.mu.Lock()
	defer x.mu.Unlock()
	x.plan.found(back, time.Now())
	x.plan.repaired(back)
}

// saveScrub stores how far the scrub is. Without that, a restart reads some parts again.
func (s *Server) saveScrub(t *target) {
	x := &t.scrub
	x.mu.Lock()
	st := x.plan.ScrubState
	st.Found = slices.Clone(st.Found)
	x.saved = time.Now()
	x.mu.Unlock()
	if err := t.store.SetScrubState(&st); err != nil {
		s.log.Warn("state of the scrub not stored", "target", t.name, "err", err)
	}
}

// scrub answers how far the target's scrub is. With FlagScrub it begins a pass, unless one that was asked for is under way.
func (s *Server) scrub(q *request) {
	x, ask := &q.t.scrub, q.c.Flags&wire.FlagScrub != 0
	u, err := q.t.store.Stat()
	if err != nil {
		q.failStore(err)
		return
	}
	x.mu.Lock() // until the reply is made: it names the pass that the caller waits for
	defer x.mu.Unlock()
	if ask {
		if !x.plan.Asked {
			x.plan.Begin(time.Now(), true)
			x.saved = time.Time{}
		}
		signal(x.asked)
	}
	p := &x.plan
	rep := wire.ScrubReply{Asked: p.Asked, Late: p.late(time.Now(), s.opts.ScrubEvery), Every: s.opts.ScrubEvery, Stored: u.Used, Pass: wireScrubPass(&p.Pass), Last: wireScrubPass(&p.Last)}
	for _, f := range p.Found[max(len(p.Found)-maxFindings, 0):] {
		rep.Found = append(rep.Found, wire.ScrubFinding{Key: f.Key, At: f.At, Repaired: f.Repaired})
	}
	q.reply(wire.StatusOK, wire.AppendScrubReply(q.head[:0], &rep))
}

func wireScrubPass(p *chunkstore.ScrubPass) wire.ScrubPass { return wire.ScrubPass(*p) }

func (s *Server) measureScrub(t *target, emit metrics.Emit) {
	x := &t.scrub
	emit("rfs_scrub_blocks_total", float64(x.blocks.Load()), t.label)
	emit("rfs_scrub_shards_total", float64(x.bad.Load()), t.label, "bad")
	emit("rfs_scrub_shards_total", float64(x.repaired.Load()), t.label, "repaired")
	emit("rfs_scrub_stripes_total", float64(x.settled.Load()), t.label)
	x.mu.Lock()
	defer x.mu.Unlock()
	end, late := 0.0, 0.0
	if !x.plan.Last.Ended.IsZero() {
		end = float64(x.plan.Last.Ended.Unix())
	}
	if x.plan.late(time.Now(), s.opts.ScrubEvery) {
		late = 1
	}
	emit("rfs_scrub_end_seconds", end, t.label)
	emit("rfs_scrub_late", late, t.label)
}
