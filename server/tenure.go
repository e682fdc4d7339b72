package server

import (
	"context"
	"fmt"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/tenure"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/server/internal/peer"
)

// A tenant is a target's side of the protocol of package tenure.
type tenant struct {
	file sync.Mutex // keeps the renewer from writing the record while a tenure is replaced; comes before mu

	mu      sync.Mutex
	record  tenure.Record // zero until the first claim has succeeded
	seq     uint64        // the store's Seq at the last step
	stored  uint64        // a number that the renewer has made durable
	refused time.Time     // the first refusal since the last tenure began
}

func (n *tenant) begin(r tenure.Record) {
	n.mu.Lock()
	defer n.mu.Unlock()
	r.Exact = true
	n.record, n.seq, n.stored, n.refused = r, 0, 0, time.Time{}
}

func (n *tenant) current() tenure.Record {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.record
}

// next returns the record for a heartbeat. An idle target takes no steps, so the service has nothing to store.
func (n *tenant) next(seq uint64, uptime time.Duration) tenure.Record {
	n.mu.Lock()
	defer n.mu.Unlock()
	if seq != n.seq && n.record.Step(uint64(uptime)) {
		n.seq = seq
	}
	return n.record
}

// answered applies the verdict on a heartbeat, and reports whether that has ended the tenure or raised its number.
// The service accepts any higher number, so the number rises only right after it has found the target current.
func (n *tenant) answered(sent tenure.Record, v tenure.Verdict) (ended, renewed bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if sent != n.record || sent.Void {
		return false, false
	}
	if n.record.Void = v.Standing != tenure.Current; !n.record.Void {
		n.record.Acked, n.record.Number, n.record.Heard = sent.Sent, max(sent.Number, n.stored), v.At
	}
	return n.record.Void, n.record.Number > sent.Number
}

// allow lets the next acknowledged heartbeat raise the number.
func (n *tenant) allow(number uint64) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stored = number
}

// refuse notes a refusal, and returns for how long claims have been refused.
func (n *tenant) refuse() time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.refused.IsZero() {
		n.refused = time.Now()
	}
	return time.Since(n.refused)
}

func (s *Server) proofOf(t *target, r tenure.Record, claim bool) string {
	at := tenure.Place{Node: s.opts.Node.ID, Addr: s.opts.Node.Addr, Name: t.name}
	return tenure.Encode(tenure.Proof{Place: at, Record: r, Claim: claim})
}

// claim begins a tenure, and registers the node and the target. The target may serve after its next heartbeat. clean
// says that the target itself knows of no loss.
func (s *Server) claim(ctx context.Context, t *target, clean bool) error {
	stored, err := t.store.Tenure() // each time, because an admin may remove the file to overrule a refusal
	if err != nil {
		s.fail(t, err)
		return err
	}
	last, err := tenure.Decode[tenure.Record](stored)
	if err != nil {
		s.log.Warn("the record of the target's last tenure is damaged: the target will be synced", "target", t.name)
		last = tenure.Record{Void: true}
	}
	v, epoch, err := s.askForTenure(ctx, t, last)
	old, incomplete := v.Standing == tenure.Old || last.Void || t.tenant.current().Void, false
	if err == nil && old {
		s.log.Warn("target may be an old copy: it is compared with the others before it serves", "target", t.name)
		clean, err = false, s.forgetChanges(ctx, t, epoch)
	}
	if err == nil && (old || last.Number == 0 && v.Last > 0 || t.isDamaged()) {
		var m *placement.Map
		m, err = s.opts.Meta.Map(ctx, epoch)
		incomplete = err == nil && m.Has(withHolders)
	}
	if err == nil {
		err = s.opts.Meta.RegisterNode(ctx, s.opts.Node)
	}
	if err == nil {
		err = s.register(ctx, t, clean && v.Standing == tenure.Current, incomplete)
	}
	if err != nil {
		return err
	}
	// A copy may have the next number, which the renewer stores ahead.
	next := tenure.Record{Number: max(last.Number, v.Last) + 2, Heard: v.At}
	if err = s.storeTenure(t, next); err == nil {
		t.tenant.begin(next)
	}
	return err
}

// isDamaged reports whether the store itself knows that it may lack what it has flushed.
func (t *target) isDamaged() bool {
	r := t.store.Recovery()
	return r.OldCopy || r.Cut || t.scrub.Rebuilt()
}

// askForTenure sends a claim. It returns the verdict and the epoch of the map, or tenure.ErrRefused.
func (s *Server) askForTenure(ctx context.Context, t *target, last tenure.Record) (tenure.Verdict, rfs.Epoch, error) {
	r := s.reportOf(t)
	if r.Failed {
		return tenure.Verdict{}, 0, s.Err()
	}
	r.Proof = s.proofOf(t, last, true)
	rep, verdicts, err := s.sendReports(ctx, []attr.TargetReport{r})
	v := verdicts[t.id]
	switch {
	case err != nil:
	case v.Refusal == "":
		t.barred.Store(nil)
	default:
		err = fmt.Errorf("%w: %s", tenure.ErrRefused, v.Refusal)
		// A disk or a node that has just moved is refused until its lease at the old place has ended. That is no fault.
		if t.tenant.refuse() > rep.Lease+rep.Lease/6 {
			t.down.Store(true)
			if was := t.barred.Swap(&err); was == nil || (*was).Error() != err.Error() {
				s.log.Error("target is not served", "target", t.name, "err", err)
			}
		}
	}
	return v, rep.MapEpoch, err
}

func (s *Server) sendReports(ctx context.Context, r []attr.TargetReport) (attr.HeartbeatReply, tenure.Verdicts, error) {
	rep, err := s.opts.Meta.Heartbeat(ctx, s.opts.Node.ID, r, s.agent.cursor)
	if err != nil {
		return rep, nil, err
	}
	verdicts, err := tenure.Decode[tenure.Verdicts](rep.Verdicts)
	return rep, verdicts, err
}

// forgetChanges makes the target compare all stripes. A store that was put back with its process goes on in the same
// run, so new writes take it past the positions by which the other members would notice its loss.
func (s *Server) forgetChanges(ctx context.Context, t *target, epoch rfs.Epoch) error {
	m, err := s.opts.Meta.Map(ctx, epoch)
	if err != nil {
		return err
	}
	for sl := range peer.All(m) {
		if err := t.store.ForgetChanges(sl.Pool.ID, sl.ID); err != nil {
			return err
		}
	}
	return t.store.Sync(ctx)
}

// keepsTenure acts on the verdict on a heartbeat. If the tenure has ended, it fences the target, claims a new tenure,
// and returns false.
func (s *Server) keepsTenure(ctx context.Context, t *target, sent tenure.Record, v tenure.Verdict) bool {
	if t.failed.Load() != nil { // the service does not judge the steps of a failed target
		return !sent.Void
	}
	ended, renewed := t.tenant.answered(sent, v)
	if renewed {
		pause.Signal(s.agent.beat) // a target that stops before it has reported the number would have to sync
	}
	if !ended && !sent.Void {
		return true
	}
	t.serveUntil.Store(0)
	t.down.Store(true)
	t.tenant.file.Lock()
	defer t.tenant.file.Unlock()
	if ended {
		s.log.Warn("target is fenced: this machine was put back to a snapshot, or a copy has run", "target", t.name)
		if s.storeTenure(t, t.tenant.current()) != nil {
			return false
		}
	}
	t.first.Store(max(t.first.Load(), s.clock.Now())) // a snapshot lacks promised floors, as a restart does
	s.correctFloors(ctx)
	if err := s.claim(ctx, t, false); err != nil {
		s.log.Debug("target has no new tenure yet", "target", t.name, "err", err)
	} else {
		pause.Signal(s.agent.beat)
	}
	return false
}

// renewPause is half the time between two numbers of a tenure.
const renewPause = 30 * time.Second

// renewer raises the tenure's number while the store changes, so that a copy of the running target does not pass for
// one that has crashed. It waits between storing a number and using it: otherwise a power cut would make old copies
// of drives that ignore flushes.
func (s *Server) renewer(t *target) {
	for seq := uint64(0); pause.For(s.ctx, renewPause); {
		now := t.store.Seq()
		if now == seq {
			continue
		}
		if number := s.storeNextNumber(t); number != 0 && pause.For(s.ctx, renewPause) {
			t.tenant.allow(number)
			seq = now
		}
	}
}

// storeNextNumber returns the number that it has stored, or 0.
func (s *Server) storeNextNumber(t *target) uint64 {
	if !t.tenant.file.TryLock() { // a claim is waiting for the service, and will bring a new number
		return 0
	}
	defer t.tenant.file.Unlock()
	r := t.tenant.current()
	if r.Void || t.failed.Load() != nil {
		return 0
	}
	if err := t.store.SetTenure(tenure.Encode(tenure.Record{Number: r.Number + 1, Heard: r.Heard})); err != nil {
		s.log.Warn("next number of the tenure not stored", "target", t.name, "err", err)
		return 0
	}
	return r.Number + 1
}

// endTenure stores the last step, by which the next process proves that the directory is current.
func (s *Server) endTenure(t *target) {
	if r := t.tenant.current(); r.Number != 0 && !r.Void {
		if err := t.store.SetTenure(tenure.Encode(r)); err != nil {
			s.log.Warn("end of the tenure not stored: the target will be synced", "target", t.name, "err", err)
		}
		t.tenant.begin(tenure.Record{}) // a second Close must not write to a directory that is no longer locked
	}
}

func (s *Server) storeTenure(t *target, r tenure.Record) error {
	err := t.store.SetTenure(tenure.Encode(r))
	if err != nil {
		s.fail(t, err)
	}
	return err
}
