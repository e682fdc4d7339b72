package keeper

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"rfs"
	"rfs/internal/tenure"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// tenures runs the tenure.Judge, and from cluster version 9 on stores its marks: a new tenure before the target serves,
// and its steps once per lease and before it is declared down.
type tenures struct {
	mu     sync.Mutex    // comes before Targets.mu
	judge  *tenure.Judge // nil until the first heartbeat, when the state has all commands of earlier leaders
	stored map[rfs.TargetID]tenure.Mark
}

// Screen judges the proofs of a heartbeat, removes the reports that do not count, and returns the encoded verdicts.
// After an error the heartbeat must not be acknowledged.
func (ts *Targets) Screen(ctx context.Context, h *metapb.Heartbeat) ([]byte, error) {
	proofs, err := ts.proofsOf(h)
	if err != nil {
		return nil, err
	}
	verdicts, begun, err := ts.hear(h, proofs)
	if err == nil {
		err = ts.storeMarks(ctx, begun)
	}
	if err != nil || len(verdicts) == 0 {
		return nil, err
	}
	return []byte(tenure.Encode(verdicts)), nil
}

// proofsOf returns the proof of each report, or nil for one of release 0.4 or earlier. It fails if one of them shows
// that the service was put back.
func (ts *Targets) proofsOf(h *metapb.Heartbeat) ([]*tenure.Proof, error) {
	proofs := make([]*tenure.Proof, len(h.GetTargets()))
	for i, r := range h.GetTargets() {
		if len(r.GetProof()) == 0 {
			continue
		}
		p, err := tenure.Decode[tenure.Proof](string(r.GetProof()))
		if err != nil {
			return nil, fmt.Errorf("proof of target %v: %w", attr.UUIDFrom(r.GetTarget()), err)
		}
		if err := ts.rollbacks.check(attr.UUIDFrom(r.GetTarget()), &p); err != nil {
			return nil, err
		}
		proofs[i] = &p
	}
	return proofs, nil
}

// hear also returns the targets whose tenure is not stored yet.
func (ts *Targets) hear(h *metapb.Heartbeat, proofs []*tenure.Proof) (
	verdicts tenure.Verdicts, begun []rfs.TargetID, err error,
) {
	n := &ts.tenures
	n.mu.Lock()
	defer n.mu.Unlock()
	if err := ts.loadMarks(); err != nil {
		return nil, nil, err
	}
	m, reports, at := ts.State.Map(), h.GetTargets(), ts.rollbacks.position()
	h.Targets, verdicts = nil, tenure.Verdicts{}
	for i, r := range reports {
		if proofs[i] == nil {
			h.Targets = append(h.Targets, r)
			continue
		}
		id := attr.UUIDFrom(r.GetTarget())
		v, counts := n.judge.Hear(m, time.Now(), id, *proofs[i], r.GetFailed())
		v.At = at
		if verdicts[id] = v; !counts {
			continue
		}
		h.Targets = append(h.Targets, r)
		if n.judge.Mark(id).Number > n.stored[id].Number {
			begun = append(begun, id)
		}
	}
	return verdicts, begun, nil
}

// loadMarks makes the judge, if there is none yet. The caller holds tenures.mu.
func (ts *Targets) loadMarks() error {
	n := &ts.tenures
	if n.judge != nil {
		return nil
	}
	marks, err := ts.State.TargetMarks()
	if err != nil {
		return err
	}
	n.stored = make(map[rfs.TargetID]tenure.Mark, len(marks))
	for id, b := range marks {
		n.stored[id] = tenure.MarkFrom(b)
	}
	n.judge = tenure.NewJudge(n.stored, ts.TargetLease, ts.lastSeen)
	return nil
}

// storeMarks stores the marks of some targets, where they have changed.
func (ts *Targets) storeMarks(ctx context.Context, ids []rfs.TargetID) error {
	if len(ids) == 0 || ts.State.Version() < withStoredMarks {
		return nil
	}
	n, op, marks := &ts.tenures, &metapb.TargetSpace{}, map[rfs.TargetID]tenure.Mark{}
	n.mu.Lock()
	for _, id := range ids {
		if n.judge != nil && n.judge.Mark(id) != n.stored[id] {
			marks[id] = n.judge.Mark(id)
			op.Marks = append(op.Marks, marks[id].Append(id[:]))
		}
	}
	n.mu.Unlock()
	if len(marks) == 0 {
		return nil
	}
	rep := ts.Leader.Execute(ctx, &metapb.Command{Op: &metapb.Command_TargetSpace{TargetSpace: op}})
	if rep.GetPending() {
		return fmt.Errorf("the marks of targets are not stored yet: %w", rfs.ErrUnavailable)
	}
	if err := errorOf(rep); err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	maps.Copy(n.stored, marks)
	return nil
}

// recordMarks stores all marks that have changed. After a failure the next call tries again.
func (ts *Targets) recordMarks(ctx context.Context) {
	m := ts.State.Map()
	ids := make([]rfs.TargetID, len(m.Targets))
	for i := range ids {
		ids[i] = m.Targets[i].ID
	}
	if err := ts.storeMarks(ctx, ids); err != nil {
		ts.Log.Debug("marks of targets not stored", "err", err)
	}
}
