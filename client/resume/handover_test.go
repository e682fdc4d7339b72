package resume_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// Another client may have held the lock since then.
func TestNoLockPassesFromAnEndedSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		f := s.create("f", "text")
		s.ok(f.Lock(s.ctx, attr.LockSpec{Owner: 1, Flock: true, Type: attr.ReadLock}, false))
		x, err := s.here.Export(s.ctx, []*resume.File{f})
		s.ok(err)
		_, err = s.others.Import(s.ctx, &x)
		s.ok(err)
		_, _, third := s.client()
		x.Locks[0].Write = true
		if _, err := third.Import(s.ctx, &x); !errors.Is(err, rfs.ErrWouldBlock) {
			t.Errorf("beside a third session's lock: %v", err)
		}
		x.Locks[0].Write = false
		s.ok(s.first.Meta().CloseSession(s.ctx))
		if _, err := third.Import(s.ctx, &x); !errors.Is(err, rfs.ErrWouldBlock) {
			t.Errorf("after the session's end: %v", err)
		}
	})
}

// A sync that times out, as on a soft mount, refuses the handover and leaves no error for the program.
func TestARefusedHandoverFailsNoLaterCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.timeout = time.Second
		line, _, soft := s.client()
		f, _, err := soft.Create(s.ctx, rfs.RootInode, "f", attr.CreateSpec{Mode: 0o600}, client.OpenWrite)
		s.ok(err)
		_, err = f.WriteAt(s.ctx, make([]byte, 1<<20), 0)
		s.ok(errors.Join(err, f.Flush(s.ctx)))
		outage := line.cut(func(op wire.Op) bool { return op == wire.OpSync })
		_, exported := soft.Export(s.ctx, []*resume.File{f})
		for _, err := range []error{exported, soft.SyncAhead(s.ctx)} {
			if !errors.Is(err, rfs.ErrUnavailable) {
				t.Errorf("during the outage: %v", err)
			}
		}
		close(outage.over)
		s.ok(errors.Join(f.Flush(s.ctx), f.Sync(s.ctx), f.Close(s.ctx)))
	})
}
