// Package scrub periodically reads and verifies everything that a target stores. A Scrubber tracks the progress and
// the findings of the current pass, and saves both in the target's directory.
//
//	wait until the plan says so -> wait until clients allow it -> read and check 1 MiB
//	-> rebuild bad versions from the other members -> as a slot's leader, check parity and compare the members
//	-> store now and then how far the pass is
//
// route.go says in which order a pass reads, and parity.go how the members of a slot read together.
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
	"rfs/internal/parity"
	"rfs/placement"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

const (
	// retryEvery is the pause after a failed repair.
	retryEvery = time.Minute
	// repairTries is how many times a step tries to repair a version. Retries help because a member that was only late
	// with a heartbeat is back within seconds.
	repairTries = 5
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
	opts Options
	host *chore.Host
	t    *chore.Target
	wake chan struct{} // an admin wants a pass now, or Follow has found damage

	// rebuilt is true if the target may have lost shards (ScrubState.Rebuilt), until the target is in sync again.
	rebuilt atomic.Bool

	// Only Run uses these.
	tried     time.Time       // when a repair was tried last
	turn      int             // rotates through the failed repairs, so that each is retried
	unequal   []unequalStripe // stripes that wait to be settled
	postponed []peer.SlotRef  // slots whose members wait to be compared
	route     []station       // caches stations
	routeOf   *placement.Map
	alone     step // the last step for which leaderComes was false

	blocks, bad, repaired, settled atomic.Int64 // since New; for metrics

	saving sync.Mutex // one Save runs at a time; taken before mu

	mu      sync.Mutex // guards all below
	plan    plan
	damaged []chunkstore.BadVersion // found, and not yet recorded in plan
	unsaved bool                    // plan has changed since it was saved
	saved   time.Time               // when plan was last saved; zero forces a save after the next step
}

// New returns a Scrubber that resumes from the target's saved scrub state.
func New(h *chore.Host, t *chore.Target, o Options) *Scrubber {
	st, err := t.Store.ScrubState()
	if err != nil {
		h.Log.Warn("state of the scrub cannot be read: it begins anew", "target", t.Name, "err", err)
	}
	s := &Scrubber{opts: o, host: h, t: t, wake: make(chan struct{}, 1), plan: plan{st}}
	s.rebuilt.Store(st.Rebuilt)
	if st.Pass.Begun.IsZero() {
		s.plan.Begin(time.Now(), false)
	}
	return s
}

// Run scrubs until the server is closed.
func (s *Scrubber) Run() {
	for st, ok := s.awaitStep(); ok; st, ok = s.awaitStep() {
		s.step(&st)
	}
	s.repairDamaged() // records them, so that the next start repairs them
}

// awaitStep waits until the next step is due, and does the work between steps. ok is false if the server was closed.
func (s *Scrubber) awaitStep() (st step, ok bool) {
	for last := time.Now(); s.host.Ctx.Err() == nil; {
		if !s.t.Serves() {
			pause.For(s.host.Ctx, s.host.Tick)
			continue
		}
		s.repairDamaged()
		s.retryRepairs(time.Now())
		s.comparePostponed()
		s.settleDue(false)
		s.saveIfDue()
		st = s.nextStep(last)
		switch left := max(st.pause-time.Since(last), st.hold); {
		case left > 0:
			pause.Until(s.host.Ctx, min(left, retryEvery), s.wake)
		case !st.mayWait || s.alone.pass.Equal(st.pass) && s.alone.slot.Ref() == st.slot.Ref():
			return st, true
		case s.leaderComes(st.slot):
			pause.Until(s.host.Ctx, s.host.Tick/4, s.wake)
		default:
			s.alone = st // the step is chosen again, because the leader may just have finished the slot
		}
	}
	return st, false
}

// step verifies the next stepBytes of the target, and repairs bad versions.
func (s *Scrubber) step(st *step) {
	period, pos := max(st.pause, st.urgent), -1
	if st.leads {
		pos = st.slot.Index(s.t.ID)
	}
	end, err := s.opts.BeginTask(period)
	if err != nil {
		return
	}
	res, own, err := s.read(st.ScrubSpan, stepBytes, pos)
	end()
	if err != nil {
		if s.host.Ctx.Err() == nil {
			s.opts.DiskError(err)
			s.host.Log.Warn("scrub cannot read the target: it tries again", "target", s.t.Name, "err", err)
			pause.For(s.host.Ctx, s.host.Tick)
		}
		return
	}
	s.repairDamaged()
	read := chunkstore.ScrubSpan{From: st.From, To: res.Next}
	if st.leads {
		signed := s.askMembers(st.slot, read, period, own)
		res.Full = slices.DeleteFunc(res.Full, func(f chunkstore.FullVersion) bool { return fit(&f, int(st.slot.Pool.Scheme.K), signed) })
	}
	s.checkParity(res.Full)
	s.compareSlots(read)
	last := read.To == everything.To
	s.settleDue(last)
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.plan.Pass.Begun.Equal(st.pass) || s.host.Ctx.Err() != nil { // a new pass has begun, or checks were cut short
		return
	}
	s.plan.add(read.From, &res)
	if s.unsaved = true; last {
		s.plan.end(time.Now())
		s.saved = time.Time{}
	}
}

// read verifies about n bytes from the start of a span, and queues the bad versions for repairDamaged. It signs the
// Full versions of position pos. The result's Next is a place that all members have in common.
func (s *Scrubber) read(span chunkstore.ScrubSpan, n int64, pos int) (chunkstore.Scrubbed, signatures, error) {
	signed := signatures{}
	res, err := s.t.Store.ScrubWithin(span, n, func(f chunkstore.FullVersion, payload []byte) {
		if int(f.Key.Shard) == pos {
			signed[versionOf(&f)] = parity.Sign(payload)
		}
	})
	if err != nil {
		return res, nil, err
	}
	if res.Next = afterStripe(res.Next, res.Next.Key.Inode, res.Next.Key.Stripe); res.End {
		res.Next = span.To
	}
	s.blocks.Add(res.Blocks)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.damaged = append(s.damaged, res.Bad...)
	return res, signed, nil
}

// repairDamaged repairs and records the bad versions that read has found.
func (s *Scrubber) repairDamaged() {
	s.mu.Lock()
	damaged := s.damaged
	s.damaged = nil
	s.mu.Unlock()
	for _, bad := range damaged {
		if s.isOutdated(&bad) {
			continue
		}
		s.bad.Add(1)
		metrics.CRCFailures.WithLabelValues("disk", s.opts.Label).Inc()
		s.record(s.host.Ctx.Err() == nil && s.repairSoon(&bad), bad)
	}
}

// isOutdated reports whether a version was read a second time before its repair, and is whole by now.
func (s *Scrubber) isOutdated(bad *chunkstore.BadVersion) bool {
	s.mu.Lock()
	known := s.plan.index(bad) >= 0
	s.mu.Unlock()
	return known && s.isWhole(bad)
}

// isWhole reports whether a version is intact or no longer stored.
func (s *Scrubber) isWhole(v *chunkstore.BadVersion) bool {
	err := s.t.Store.Verify(v.Key, v.Tag, v.Kind)
	return err == nil || errors.Is(err, chunkstore.ErrGone)
}

// record adds findings to the current pass.
func (s *Scrubber) record(repaired bool, bad ...chunkstore.BadVersion) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.plan.found(bad, time.Now()); repaired {
		s.plan.repaired(bad)
	}
	if s.unsaved = true; len(bad) > 0 && len(s.plan.Found) <= maxFindings {
		s.saved = time.Time{}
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
	if s.isUndecided(bad) {
		_, err := s.replaceOdd(bad)
		return err == nil
	}
	c := wire.Common{Key: bad.Key, Pool: bad.Pool, Slot: bad.Slot}
	s.opts.Healer.RepairCorrupt(s.t, c, stripe.ID{Tag: bad.Tag, Kind: peer.WireKind(bad.Kind)})
	if !s.isWhole(bad) {
		return false
	}
	s.repaired.Add(1)
	return true
}

// Rebuilt reports whether the target has a new index or a cut file, and has not been in sync since.
func (s *Scrubber) Rebuilt() bool { return s.rebuilt.Load() }

// InSync records that the target has caught up. Versions that it receives from now on no longer count as lost with
// its old index.
func (s *Scrubber) InSync() {
	if s.rebuilt.Swap(false) {
		s.Save() // or its next start would cost its slots a holder
	}
}

// Restored records the versions that a target received from its peers after an index rebuild, and counts them as found
// and repaired. This may overcount, because some of them may have been written while the target was down.
func (s *Scrubber) Restored(back []chunkstore.BadVersion) {
	if len(back) == 0 || !s.rebuilt.Load() {
		return
	}
	s.bad.Add(int64(len(back)))
	s.repaired.Add(int64(len(back)))
	s.record(true, back...)
}

func (s *Scrubber) saveIfDue() {
	s.mu.Lock()
	due := s.unsaved && time.Since(s.saved) >= s.plan.saveInterval(s.opts.Every)
	s.mu.Unlock()
	if due {
		s.Save()
	}
}

// Save persists the scrub's progress. After a restart, the scrub repeats the work done since the last Save.
func (s *Scrubber) Save() {
	s.saving.Lock()
	defer s.saving.Unlock()
	s.mu.Lock()
	st := s.plan.ScrubState
	st.Rebuilt = s.rebuilt.Load()
	st.Found, st.Done = slices.Clone(st.Found), slices.Clone(st.Done)
	s.saved, s.unsaved = time.Now(), false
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
			p.ask(time.Now())
			s.saved = time.Time{}
		}
		pause.Signal(s.wake)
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
