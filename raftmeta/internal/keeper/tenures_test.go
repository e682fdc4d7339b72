package keeper

import (
	"testing"
	"time"

	"rfs/internal/tenure"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A new leader knows the steps that the last one has stored, and so notices a machine that was put back.
func TestStepsOutliveTheLeader(t *testing.T) {
	for name, store := range map[string]func(*rig){
		"each lease": func(r *rig) { r.Targets.spaced = time.Time{}; r.Targets.Watch(time.Now()) },
		"when down":  func(r *rig) { r.Targets.Down(t.Context(), "test", r.target(0)) },
	} {
		r := newIdleRig(t)
		id, at := r.target(0), tenure.Place{Node: node, Addr: r.st.Map().Node(node).Addr, Name: "t0"}
		counts := func(acked, sent uint64) bool {
			p := tenure.Encode(tenure.Proof{Place: at, Record: tenure.Record{Number: 1, Acked: acked, Sent: sent}})
			h := &metapb.Heartbeat{Targets: []*metapb.TargetReport{{Target: id[:], Proof: []byte(p)}}}
			verdicts, err := tenure.Decode[tenure.Verdicts](string(metatest.Must[[]byte](t)(r.Targets.Screen(t.Context(), h))))
			return err == nil && verdicts[id].Standing == tenure.Current && len(h.Targets) == 1
		}
		if !counts(0, 10) || !counts(10, 20) {
			t.Fatal("a heartbeat does not count")
		}
		store(r)
		r.Keeper = New(t.Context(), r.term.Config)
		if counts(10, 30) || !counts(20, 30) {
			t.Errorf("%s: the new leader does not know step 20", name)
		}
		index := r.st.Summary().Index
		r.Targets.recordMarks(t.Context())
		r.Targets.recordMarks(t.Context())
		if n := r.st.Summary().Index - index; n != 1 {
			t.Errorf("%s: %d commands for one step", name, n)
		}
	}
}
