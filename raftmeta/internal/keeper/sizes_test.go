package keeper

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs/raftmeta/metapb"
)

// A file whose writer dies again is waited for again.
func TestEachRecoveryIsWaitedFor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		if !r.Sizes.Await(9) {
			t.Error("nobody waits")
		}
		time.Sleep(recoverTime) // a pass sees that the file is not being recovered
		if !r.Sizes.Await(9) {
			t.Error("nobody waits the next time")
		}
	})
}

// An open does not go on with the old size while a target may still take the dead writer's bytes, however long its
// lease is.
func TestARecoveryWaitsForSilentTargets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRig(t)
		dead := r.must(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Name: "dead"}}}).GetSession()
		r.must(&metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{dead}, Expired: true}}})
		waits := func() bool {
			synctest.Wait() // the chores rest
			r.Sizes.mu.Lock()
			r.Sizes.awaited[9] = time.Now().Add(-recoverTime)
			r.Sizes.mu.Unlock()
			return r.Sizes.Await(9)
		}
		if !waits() {
			t.Error("the open goes on")
		}
		r.beat(0, 0)
		if waits() {
			t.Error("an open that has waited long enough does not go on")
		}
	})
}
