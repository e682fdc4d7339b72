package session

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/dircache"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// A client that falls silent loses its session, and what it held.
func TestASilentSessionEnds(t *testing.T) { synctest.Test(t, testASilentSessionEnds) }

func testASilentSessionEnds(t *testing.T) {
	c := began(t, 1, nil)
	lost := make(chan error, 1)
	a := c.client()
	metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "a", attr.Events{Lost: func(err error) { lost <- err }}))
	o := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.OK(t, a.Lock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}, true))
	if until := a.LeaseUntil(); until.Before(time.Now().Add(-metatest.Patience)) {
		t.Errorf("lease until %v", until)
	}
	// It lives as long as it polls, and not when it does not.
	s := a.sess.Load()
	s.stop(nil)
	<-s.pollsDone
	b := c.session(attr.Events{})
	metatest.OK(t, b.Lock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}, true))
	if _, err := a.Mkdir(c.Ctx(), rfs.RootInode, "d", 0o755, 0, 0); !errors.Is(err, rfs.ErrSessionLost) {
		t.Errorf("a command of a session that ended: %v", err)
	}
	if _, err := a.Getattr(c.Ctx(), o.Attr.Inode); !errors.Is(err, rfs.ErrSessionLost) {
		t.Errorf("a query of a session that ended: %v", err)
	}
	again := &session{id: s.id, events: s.events}
	again.ctx, again.stop = context.WithCancelCause(c.Ctx())
	a.poll(again)
	if err := <-lost; !errors.Is(err, rfs.ErrSessionLost) {
		t.Errorf("lost: %v", err)
	}
	if a.Session() != 0 || !a.LeaseUntil().IsZero() {
		t.Error("the client still thinks that it has a session")
	}
	metatest.OK(t, a.CloseSession(c.Ctx()))
	metatest.Must[rfs.SessionID](t)(a.OpenSession(c.Ctx(), "again", attr.Events{}))
}

// A close that comes after the session's end does not make CloseSession wait.
func TestLaterThanTheSession(t *testing.T) { synctest.Test(t, testLaterThanTheSession) }

func testLaterThanTheSession(t *testing.T) {
	c := began(t, 1, nil)
	lost := make(chan error, 1)
	a := c.session(attr.Events{Lost: func(err error) { lost <- err }})
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	metatest.Must[*metapb.Response](t)(c.client().service.Command(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: &metapb.EndSession{Sessions: []uint32{uint32(a.Session())}}}}))
	<-lost
	<-a.sess.Load().backlogDone
	// Like a caller that found a session just before.
	a.names.Editor.Close(&metapb.CloseOne{Inode: uint64(f), Mode: uint32(attr.OpenWrite)}, nil)
	ctx, cancel := context.WithTimeout(c.Ctx(), metatest.Patience/6)
	defer cancel()
	metatest.OK(t, a.CloseSession(ctx))
	metatest.OK(t, ctx.Err())
}

// A caller that waits for the answer to a close gets the right error when the session is lost meanwhile.
func TestSessionLostWhileAFileIsClosed(t *testing.T) {
	synctest.Test(t, testSessionLostWhileAFileIsClosed)
}

func testSessionLostWhileAFileIsClosed(t *testing.T) {
	c := began(t, 1, nil)
	var sent atomic.Bool
	a := c.session(attr.Events{Reporting: func() { sent.Store(true) }})
	f := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite})).Attr.Inode
	c.Stop(0)
	done := make(chan dircache.Closed, 1)
	a.names.Editor.Close(&metapb.CloseOne{Inode: uint64(f), Mode: uint32(attr.OpenWrite)}, done)
	c.Eventually("the close is on its way", sent.Load)
	s := a.sess.Load()
	a.service.EndLease(s.id)
	s.stop(nil)
	if r := <-done; !errors.Is(r.Err, rfs.ErrSessionLost) {
		t.Error(r.Err)
	}
}
