package keeper

import (
	"testing"

	"rfs/internal/tenure"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
)

// report sends a heartbeat of the first target, and returns the position of the verdict.
func (r *rig) report(record tenure.Record, failed bool) (tenure.Position, error) {
	id, at := r.target(0), tenure.Place{Node: node, Addr: r.st.Map().Node(node).Addr, Name: "t0"}
	proof := []byte(tenure.Encode(tenure.Proof{Place: at, Record: record}))
	h := &metapb.Heartbeat{Targets: []*metapb.TargetReport{{Target: id[:], Proof: proof, Failed: failed}}}
	b, err := r.Targets.Screen(r.t.Context(), h)
	return metatest.Must[tenure.Verdicts](r.t)(tenure.Decode[tenure.Verdicts](string(b)))[id].At, err
}

func TestAReplacedLeaderKeepsToItsOwnIndex(t *testing.T) {
	r := newIdleRig(t)
	now := r.st.Summary()
	_, err := r.st.Update(now.Index+1, now.Term+1, func(*state.Tx) error { return nil })
	metatest.OK(t, err)
	if at := r.Targets.rollbacks.position(); at.Index != now.Index {
		t.Errorf("the leader claims its successor's index %d", at.Index)
	}
}

func TestOnlyARecordLetsFilesExpire(t *testing.T) {
	r, record := newIdleRig(t), tenure.Record{Number: 1}
	record.Heard = metatest.Must[tenure.Position](t)(r.report(record, false))
	r.Keeper = New(t.Context(), r.term.Config)
	passes := 0
	expire := r.Targets.rollbacks.afterReport(func() rest { passes++; return idle })

	metatest.Must[tenure.Position](t)(r.report(tenure.Record{}, true)) // its disk is not mounted
	if expire(); passes != 0 {
		t.Error("files expire before a target has shown its record")
	}
	metatest.Must[tenure.Position](t)(r.report(record, false))
	if expire(); passes != 1 {
		t.Error("files do not expire after the report")
	}
}
