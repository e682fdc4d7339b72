package replica

import (
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/metapb"
)

// An OpenSession that is sent again after its session has ended gets its old answer. The leader must not take that for
// a new session, whose lease it could never end.
func TestAnEndedSessionGetsNoLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := began(t, 1, nil)
		r := c.Replicas[0].R
		l := r.lead.Load()
		open := func() uint32 {
			cmd := &metapb.Command{Nonce: testNonce, Seq: 1, Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{Name: "late"}}}
			return r.serveCommand(c.Ctx(), l, &ticket{r: r, l: l}, cmd).GetSession()
		}
		id := open()
		c.Eventually("the end of the session", func() bool { return !r.st.HasSession(rfs.SessionID(id)) })
		if again := open(); again != id {
			t.Fatalf("session %d, and then %d", id, again)
		}
		time.Sleep(2 * r.opts.SessionLease)
		before := r.st.Summary().Index
		time.Sleep(r.opts.SessionLease)
		if n := r.st.Summary().Index - before; n > 0 {
			t.Errorf("the idle leader made %d commands in one lease", n)
		}
	})
}
