package session

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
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
	if !c.service.Has(placement.Version9) {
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
