// Package scrub periodically reads and verifies everything that a target stores. A Scrubber tracks the progress and
// the findings of the current pass, and saves both in the target's directory.
//
//	wait until the plan says so -> wait until clients allow it -> read and check 1 MiB
//	-> rebuild bad versions from the other members -> as a slot's leader, check parity and compare the members
//	-> store now and then how far the pass is
package scrub

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/internal/observe/metrics"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const (
	// saveEvery is how often a target saves the progress of its scrub.
	saveEvery = time.Minute
	// retryEvery is the pause after a failed repair.
	retryEvery = time.Minute
	// repairTries is how many times a step tries to repair a version. Retries help because a member that was only late
	// with a heartbeat is back within seconds.
	repairTries = 5
	// urgentPeriod is the longest time that a step waits for clients when an admin has asked for the pass.
	urgentPeriod = time.Second / 10
)

// Options connect a Scrubber with its server.
type Options struct {
	Every  time.Duration // the time that a pass may take; 0: only when an admin asks
	Label  string        // the target's label in metrics
	Healer *heal.Healer
	// Resolve settles a stripe as its leader.
	Resolve func(ctx context.Context, j heal.Job, floor rfs.Tag) (stripe.Result, error)
	// BeginTask waits until the throttle admits a background task. The throttle admits at least one in each
	// period.
	BeginTask func(period time.Duration) (end func(), err error)
	// DiskError is called for each store error, so that a failing disk leaves the cluster.
	DiskError func(error)
}

// A Scrubber scrubs one target.
type Scrubber struct {
	opts  Options
	host  *chore.Host
	t     *chore.Target
	asked chan struct{} // an admin wants a pass now

	// rebuilt is true if the target's index has been rebuilt (ScrubState.Rebuilt), until the target is in sync again.
	rebuilt atomic.Bool

	// Only Run uses these.
	tried   time.Time       // when a repair was tried last
	turn    int             // rotates through the failed repairs, so that each is retried
	unequal []unequalStripe // stripes that wait to be settled

	blocks, bad, repaired, settled atomic.Int64 // since New; for metrics

	mu    sync.Mutex // guards all below
	plan  plan
	saved time.Time // when plan was last saved; zero forces a save after the next step
}

// New returns a Scrubber that resumes from the target's saved scrub state.
func New(h *chore.Host, t *chore.Target, o Options) *Scrubber {
	st, err := t.Store.ScrubState()
	if err != nil {
		h.Log.Warn("state of the scrub cannot be read: it begins anew", "target", t.Name, "err", err)
	}
	s := &Scrubber{opts: o, host: h, t: t, asked: make(chan struct{}, 1), plan: plan{st}}
	s.rebuilt.Store(st.Rebuilt)
	if st.Pass.Begun.IsZero() {
		s.plan.Begin(time.Now(), false)
	}
	return s
}

// Run scrubs until the server is closed.
func (s *Scrubber) Run() {
	for planned, ok := s.awaitStep(); ok; planned, ok = s.awaitStep() {
		s.step(max(planned, urgentPeriod))
	}
}

// awaitStep waits until the next step is due, and returns the pause that was planned before it. ok is false if the
// server was closed.
func (s *Scrubber) awaitStep() (planned time.Duration, ok bool) {
	planned = s.nextPause()
	for due := time.Now().Add(planned); ; {
		now := time.Now()
		serves := s.t.Serves()
		if serves {
			s.retryRepairs(now)
		}
		left := due.Sub(now)
		switch {
		case left <= 0 && serves:
			return planned, true
		case left <= 0:
			left = s.host.Tick
		}
		if !pause.Until(s.host.Ctx, min(left, retryEvery), s.asked) {
			return 0, false
		}
		if s.nextPause() == 0 {
			planned, due = 0, now
		}
	}
}

// nextPause returns how long the target waits before it reads the next part.
func (s *Scrubber) nextPause() time.Duration {
	u, err := s.t.Store.Stat()
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case err != nil:
		return retryEvery
	case s.opts.Every == 0 && !s.plan.Asked:
		return 1 << 62 // until an admin asks
	}
	return s.plan.pause(time.Now(), s.opts.Every, u.Used)
}

// step verifies the next stepBytes of the target, and repairs bad versions. It passes period to BeginTask.
func (s *Scrubber) step(period time.Duration) {
	s.mu.Lock()
	from, pass := s.plan.Next, s.plan.Pass.Begun
	s.mu.Unlock()
	end, err := s.opts.BeginTask(period)
	if err != nil {
		return
	}
	res, err := s.t.Store.Scrub(from, stepBytes)
	end()
	if err != nil {
		if s.host.Ctx.Err() == nil {
			s.opts.DiskError(err)
			s.host.Log.Warn("scrub cannot read the target: it tries again", "target", s.t.Name, "err", err)
			pause.For(s.host.Ctx, s.host.Tick)
		}
		return
	}
	s.blocks.Add(res.Blocks)
	var repaired []chunkstore.BadVersion
	for _, bad := range res.Bad {
		s.bad.Add(1)
		metrics.CRCFailures.WithLabelValues("disk", s.opts.Label).Inc()
		if s.repairSoon(&bad) {
			repaired = append(repaired, bad)
		}
	}
	odd := s.checkParity(res.Full)
	res.Bad, repaired = append(res.Bad, odd...), append(repaired, odd...)
	s.settled.Add(int64(len(odd)))
	missing := s.compareSlots(from, &res)
	res.Bad, repaired = append(res.Bad, missing...), append(repaired, missing...)
	now := time.Now()
	s.mu.Lock()
	if !s.plan.Pass.Begun.Equal(pass) { // an admin has started a new pass meanwhile
		s.mu.Unlock()
		return
	}
	s.plan.add(&res, now)
	s.plan.repaired(repaired)
	save := len(res.Bad) > 0 && len(s.plan.Found) <= maxFindings || res.End || now.Sub(s.saved) >= saveEvery
	s.mu.Unlock()
	if save {
		s.Save()
	}
}

// repairSoon calls repairFound up to repairTries times, with growing pauses.
func (s *Scrubber) repairSoon(bad *chunkstore.BadVersion) bool {
	again := pause.Growing{First: s.host.Tick, Last: s.host.Tick << repairTries}
	for range repairTries {
		if s.repairFound(bad) {
			return true
		}
		if !pause.Until(s.host.Ctx, again.Next(), nil) {
			break
		}
	}
	return false
}

// retryRepairs retries the repairs that have failed, for example because members were down. It stops after
// maxFindings new failures, and continues from there the next time.
func (s *Scrubber) retryRepairs(now time.Time) {
	s.mu.Lock()
	bad := s.plan.toRepair()
	s.mu.Unlock()
	if len(bad) == 0 || now.Sub(s.tried) < retryEvery {
		return
	}
	var whole []chunkstore.BadVersion
	for i := 0; i < len(bad) && i-len(whole) < maxFindings; i++ {
		b := bad[s.turn%len(bad)]
		if s.turn++; s.repairFound(&b) {
			whole = append(whole, b)
		}
	}
	s.mu.Lock()
	s.plan.repaired(whole)
	s.mu.Unlock()
	s.Save()
}

// repairFound rebuilds a version that the scrub found bad, and verifies it. It reports whether the version is now
// intact or no longer stored.
func (s *Scrubber) repairFound(bad *chunkstore.BadVersion) bool {
	s.tried = time.Now()
	c := wire.Common{Key: bad.Key, Pool: bad.Pool, Slot: bad.Slot}
	s.opts.Healer.RepairCorrupt(s.t, c, stripe.ID{Tag: bad.Tag, Kind: peer.WireKind(bad.Kind)})
	if err := s.t.Store.Verify(bad.Key, bad.Tag, bad.Kind); err != nil && !errors.Is(err, chunkstore.ErrGone) {
		return false
	}
	s.repaired.Add(1)
	return true
}

// InSync records that the target has caught up. Versions that it receives from now on no longer count as lost with
// its old index.
func (s *Scrubber) InSync() { s.rebuilt.Store(false) }

// Restored records the versions that a target received from its peers after an index rebuild, and counts them as found
// and repaired. This may overcount, because some of them may have been written while the target was down.
func (s *Scrubber) Restored(back []chunkstore.BadVersion) {
	if len(back) == 0 || !s.rebuilt.Load() {
		return
	}
	s.bad.Add(int64(len(back)))
	s.repaired.Add(int64(len(back)))
	s.mu.Lock()
	defer s.mu.Unlock()
	s.plan.found(back, time.Now())
	s.plan.repaired(back)
}

// Save persists the scrub's progress. After a restart, the scrub repeats the work done since the last Save.
func (s *Scrubber) Save() {
	s.mu.Lock()
	st := s.plan.ScrubState
	st.Found = slices.Clone(st.Found)
	s.saved = time.Now()
	s.mu.Unlock()
	if err := s.t.Store.SetScrubState(&st); err != nil {
		s.host.Log.Warn("state of the scrub not stored", "target", s.t.Name, "err", err)
	}
}

// Progress returns the progress and the latest findings of the scrub. If begin is true, it first starts a new pass,
// unless a requested pass is already running. The reply then identifies the pass that the caller should wait for.
func (s *Scrubber) Progress(begin bool) wire.ScrubReply {
	s.mu.Lock()
	defer s.mu.Unlock()
	p := &s.plan
	if begin {
		if !p.Asked {
			p.Begin(time.Now(), true)
			s.saved = time.Time{}
		}
		pause.Signal(s.asked)
	}
	rep := s.reply(p.Found[max(len(p.Found)-maxFindings, 0):])
	rep.Asked, rep.Last = p.Asked, wire.ScrubPass(p.Last)
	return rep
}

// Condition returns the pass under way, and all findings.
func (s *Scrubber) Condition() wire.ScrubReply {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reply(s.plan.Found)
}

// reply describes the current pass and the given findings. The caller holds mu.
func (s *Scrubber) reply(found []chunkstore.ScrubFinding) wire.ScrubReply {
	rep := wire.ScrubReply{Late: s.plan.late(time.Now(), s.opts.Every), Every: s.opts.Every, Pass: wire.ScrubPass(s.plan.Pass)}
	for _, f := range found {
		rep.Found = append(rep.Found, wire.ScrubFinding{Key: f.Key, At: f.At, Repaired: f.Repaired})
	}
	return rep
}

// Measure passes the Scrubber's counters to Prometheus.
func (s *Scrubber) Measure(emit metrics.Emit) {
	emit("rfs_scrub_blocks_total", float64(s.blocks.Load()), s.opts.Label)
	emit("rfs_scrub_shards_total", float64(s.bad.Load()), s.opts.Label, "bad")
	emit("rfs_scrub_shards_total", float64(s.repaired.Load()), s.opts.Label, "repaired")
	emit("rfs_scrub_stripes_total", float64(s.settled.Load()), s.opts.Label)
	s.mu.Lock()
	defer s.mu.Unlock()
	end, late := 0.0, 0.0
	if !s.plan.Last.Ended.IsZero() {
		end = float64(s.plan.Last.Ended.Unix())
	}
	if s.plan.late(time.Now(), s.opts.Every) {
		late = 1
	}
	emit("rfs_scrub_end_seconds", end, s.opts.Label)
	emit("rfs_scrub_late", late, s.opts.Label)
}
