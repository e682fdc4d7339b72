package session

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
)

// A new process takes a mount over with a session of its own, while that of its predecessor is still open. These calls
// are for rfs's own mount (package client/resume).

// SettleAll is Settle for all changes of this client.
func (c *Client) SettleAll(ctx context.Context) (err error) {
	for _, g := range c.groups.all() {
		err = errors.Join(err, g.names.Atimes.TellReads(ctx)) // also flushes all other changes
	}
	return err
}

// InheritLock takes a lock that the session from holds, too. It must precede all other requests for the file's locks.
func (c *Client) InheritLock(ctx context.Context, ino rfs.InodeID, spec attr.LockSpec, from rfs.SessionID) error {
	if attr.IsSnapshot(ino) {
		return nil
	}
	if !c.service.Has(withSuccessors) {
		return fmt.Errorf("a program holds a lock, which passes to another process only from cluster version 9 on: run `rfs cluster upgrade` first: %w", rfs.ErrUnsupported)
	}
	c, err := c.in(ctx, ino)
	if err == nil {
		op := &metapb.Lock{Inode: uint64(ino), Spec: attr.LockToPB(spec), Predecessor: uint32(from)}
		_, err = c.names.Sender.Command(ctx, &metapb.Command{Op: &metapb.Command_Lock{Lock: op}})
	}
	return inode("inherit a lock of", ino, err)
}

// Nonce returns the secret by which this client proves that its sessions are its own.
func (c *Client) Nonce() uint64 { return c.service.Nonce() }

// EndSuccessor ends the session of a process that has exited, and has written nothing.
func (c *Client) EndSuccessor(ctx context.Context, id rfs.SessionID, nonce uint64) error {
	end := func(g *Client) error {
		op := &metapb.EndSession{Sessions: []uint32{uint32(id)}}
		return g.service.LastCommandOf(ctx, nonce, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}})
	}
	// A further group refuses a session that has not joined it, and else hears of the end from the first one.
	_ = parallel.Each(c.groups.others(), route.MaxGroups, func(g *Client) error { _ = end(g); return nil })
	return failed(end(c), "end session %d", id)
}

// IsReported reports whether Settle would succeed at once.
func (c *Client) IsReported(ino rfs.InodeID) bool { return c.For(ino).backlog.IsReported(ino) }

// Adopt keeps a file of dead sessions until Disown, and reports whether it has also got their locks, and their place as
// a writer. writes asks for that place.
// It must precede all other requests for the file.
func (c *Client) Adopt(ctx context.Context, ino rfs.InodeID, writes bool, held []attr.LockSpec, dead []rfs.SessionID) (locked, writer bool, err error) {
	if attr.IsSnapshot(ino) || !c.service.Has(withSuccessors) {
		return attr.IsSnapshot(ino), false, rfs.ErrUnsupported
	}
	op := &metapb.Adopt{Inode: uint64(ino), Writes: writes}
	for _, id := range dead {
		op.Dead = append(op.Dead, uint32(id))
	}
	for _, spec := range held {
		op.Locks = append(op.Locks, attr.LockToPB(spec))
	}
	var rep *metapb.Response
	if c, err = c.in(ctx, ino); err == nil {
		rep, err = c.service.Command(ctx, &metapb.Command{Session: uint32(c.Session()), Op: &metapb.Command_Adopt{Adopt: op}})
	}
	return rep.GetUntouched() != 0, rep.GetOpen() != nil, inode("adopt", ino, err)
}

// Disown undoes the open of Adopt. Release would not do, since the cache of names has not counted that open.
func (c *Client) Disown(ino rfs.InodeID) {
	op := &metapb.Close{Files: []*metapb.CloseOne{{Inode: uint64(ino), Mode: uint32(attr.OpenRead | attr.Passed)}}}
	c.For(ino).backlog.Send(&metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Close{Close: op}}, ino, nil)
}

// EndKilled ends the session of a process that has died, as if its lease were over. It returns when that session locks
// and writes nothing in any group that this client has used, and fails if an admin has evicted it. Below cluster version 9
// it leaves the end to the service.
func (c *Client) EndKilled(ctx context.Context, id rfs.SessionID, nonce uint64) error {
	if !c.service.Has(withSuccessors) {
		return nil
	}
	op := &metapb.EndSession{Sessions: []uint32{uint32(id)}, Killed: true}
	err := c.service.LastCommandOf(ctx, nonce, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}})
	if err == nil && c.wasEvicted(ctx, id) {
		err = attr.ErrEvicted
	}
	if err == nil {
		// Its locks would keep programs and the next successor out, and only its end recovers the sizes of its files.
		isInTheWay := func(s *metapb.SessionInfo) bool { return s.GetLocks() > 0 || s.GetWriting() > 0 }
		err = parallel.Each(c.groups.others(), route.MaxGroups, func(g *Client) error { return awaitRelease(ctx, g, id, isInTheWay) })
	}
	return failed(err, "end session %d", id)
}
