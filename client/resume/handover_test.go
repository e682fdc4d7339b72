package resume_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client/resume"
	"rfs/raftmeta/attr"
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
