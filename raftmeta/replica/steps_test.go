package replica

import (
	"fmt"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A large Batch becomes log entries with a bounded number of changes each. What a client says of such entries does not
// count.
func TestLargeBatchesAreDivided(t *testing.T) { synctest.Test(t, testLargeBatchesAreDivided) }

func testLargeBatchesAreDivided(t *testing.T) {
	c := began(t, 1, nil)
	r := c.Replicas[c.Leader()].R
	for _, n := range []int{0, 1, batchStep, batchStep + 1, 3*batchStep - 1} {
		cmd := &metapb.Command{Nonce: 7, Seq: 8, Op: &metapb.Command_Batch{Batch: &metapb.Batch{Commands: make([]*metapb.Command, n), At: 5, Of: 1000}}}
		at := 0
		for _, s := range r.stepsOf(cmd) {
			b, of := s.GetBatch(), uint32(n)
			if n <= batchStep {
				of = 0
			}
			if len(b.GetCommands()) > batchStep || int(b.GetAt()) != at || b.GetOf() != of || s.GetNonce() != 7 || s.GetSeq() != 8 {
				t.Errorf("%d changes: a step has %d from %d on, of %d", n, len(b.GetCommands()), b.GetAt(), b.GetOf())
			}
			at += len(b.GetCommands())
		}
		if at != n {
			t.Errorf("the steps of %d changes have %d", n, at)
		}
	}
	// The session reports these together, and gets one answer.
	cl := c.session(attr.Events{})
	for i := range 5 * batchStep {
		metatest.Must[attr.Attr](t)(cl.Mkdir(c.Ctx(), rfs.RootInode, fmt.Sprint(i), 0o755, 0, 0))
	}
	metatest.OK(t, cl.Settle(c.Ctx(), rfs.RootInode))
	if n := r.Stats().Inodes; n != 5*batchStep+1 {
		t.Errorf("%d inodes, want %d", n, 5*batchStep+1)
	}
}
