package session

import (
	"context"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/locks"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// undoTime bounds how long Lock waits for the service when it withdraws its request.
const undoTime = time.Second

// Lock sets or releases (spec.Type Unlock) a lock for the session. If another owner has a conflicting lock, Lock fails
// with rfs.ErrWouldBlock. With wait it blocks instead, until the lock is granted or ctx ends. If waiting would
// deadlock, it fails with rfs.ErrDeadlock (POSIX locks only, as on Linux).
//
// When ctx ends, the client withdraws the request. A lock that was granted meanwhile is released, except where the
// same owner holds it through another request. If no replica answers, Lock returns anyway, and the client retries the
// withdrawal for as long as the session lasts.
//
// A session that is a file's only user manages its locks locally (homeLocks). Locks on a file in a snapshot are always
// granted, because the file has no writers.
func (c *Client) Lock(ctx context.Context, ino rfs.InodeID, spec attr.LockSpec, wait bool) error {
	c, err := c.in(ctx, ino)
	if err == nil && spec.Type == attr.Unlock {
		err = c.afterOthers(ctx)
	}
	if err != nil {
		return inode("lock", ino, err)
	}
	for !attr.IsSnapshot(ino) {
		l, ok := locks.FromPB(c.Session(), attr.LockToPB(spec))
		if !ok {
			return inode("lock", ino, rfs.ErrInvalid)
		}
		f, ask, err := c.home.tryLock(ctx, ino, l, wait)
		if f == nil {
			return inode("lock", ino, err)
		}
		if home, err := c.lockThere(ctx, ino, f, spec, wait, ask); !home {
			return inode("lock", ino, err)
		}
	}
	return nil
}

// lockThere sends a lock request to the service. If the service hands the file's locks over instead, home is true, and
// the caller retries locally.
func (c *Client) lockThere(ctx context.Context, ino rfs.InodeID, f *lockedFile, spec attr.LockSpec, wait, ask bool) (home bool, err error) {
	cmd := &metapb.Command{Op: &metapb.Command_Lock{Lock: &metapb.Lock{Inode: uint64(ino), Spec: attr.LockToPB(spec), Wait: wait, Home: ask}}}
	if err := c.names.Sender.Bind(ctx, cmd); err != nil {
		c.home.answered(ino, f, cmd, nil)
		return false, err
	}
	id := rfs.SessionID(cmd.GetSession())
	seq, endSeq := c.service.Sequence()
	rep, err := c.service.CommandAs(ctx, seq, cmd)
	answered := err == nil || remote.IsAnswer(err)
	if answered {
		endSeq() // the service keeps all answers from the lowest open sequence on, and the wait may be long
	}
	if answered && !rep.GetWaiting() {
		c.home.answered(ino, f, cmd, rep)
		return rep.GetHome() != nil, err
	}
	if answered {
		if ask {
			c.home.gotHome(ino, f, id, nil)
			cmd.GetLock().Home = false
		}
		if !spec.Flock {
			defer c.home.waitAtService()()
		}
		err = c.awaitLock(ctx, id, seq)
	}
	told := make(chan struct{})
	var serr error
	c.service.Go(func() {
		defer close(told)
		if !answered && ask { // the lost answer may contain the only copy of the file's locks
			rep, _ = c.service.RetryAs(c.service.Context(), seq, cmd)
		}
		if rep.GetHome() == nil {
			undo := &metapb.Settle{WaitSeq: seq, Cancel: err != nil}
			_, serr = c.service.Retry(c.service.Context(), &metapb.Command{Session: uint32(id), Op: &metapb.Command_Settle{Settle: undo}})
		}
		if !answered {
			endSeq()
		}
		c.home.answered(ino, f, cmd, rep)
	})
	if err == nil { // granted, but the service treats the lock as provisional until the Settle confirms it
		if pause.Await(ctx, told) == nil {
			err = serr
		}
		return false, err
	}
	pause.Until(context.Background(), undoTime, told)
	return false, err
}

// awaitLock returns nil when the lock was granted.
func (c *Client) awaitLock(ctx context.Context, id rfs.SessionID, seq uint64) error {
	rep := new(metapb.Response)
	req := &metapb.LockWait{Session: uint32(id), Nonce: c.service.Nonce(), WaitSeq: seq}
	return c.service.Do(ctx, wire.OpMeta, &metapb.Request{Kind: &metapb.Request_Wait{Wait: req}}, rep, 0)
}

// TestLock returns a lock of another owner that keeps spec from being granted, or nil.
func (c *Client) TestLock(ctx context.Context, ino rfs.InodeID, spec attr.LockSpec) (*attr.LockSpec, error) {
	c, err := c.in(ctx, ino)
	if err != nil {
		return nil, inode("test a lock of", ino, err)
	}
	l, ok := locks.FromPB(c.Session(), attr.LockToPB(spec))
	if !ok {
		return nil, inode("test a lock of", ino, rfs.ErrInvalid)
	}
	f, found, err := c.home.tryTest(ctx, ino, l)
	if f == nil {
		return found, inode("test a lock of", ino, err)
	}
	defer c.home.answered(ino, f, nil, nil)
	rep, err := c.names.Query(ctx, ino, &metapb.Query{Op: &metapb.Query_TestLock{TestLock: &metapb.TestLock{Inode: uint64(ino), Spec: attr.LockToPB(spec)}}})
	if err != nil || rep.GetLock() == nil {
		return nil, inode("test a lock of", ino, err)
	}
	return new(attr.LockFromPB(rep.GetLock())), nil
}
