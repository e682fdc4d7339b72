package dircache

import (
	"context"
	"errors"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
)

// Calls that go to the service wait for the earlier changes in the backlog on which they depend.

// Command sends a command in the client's session. Names and attributes that it may change count as unknown until it is answered or cancelled.
func (c *Cache) Command(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	rep, err := c.commandOnce(ctx, cmd)
	// The session may have removed files of which the service has not heard yet. A Reserve comes after all changes anyway.
	if errors.Is(err, rfs.ErrQuota) && cmd.GetReserve() == nil && c.backlog.Flush(ctx) == nil {
		return c.commandOnce(ctx, cmd)
	}
	return rep, err
}

func (c *Cache) commandOnce(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	end := c.change(cmd)
	if err := c.Bind(ctx, cmd); err != nil {
		end()
		return nil, err
	}
	return c.service.CommandOrCancel(ctx, cmd, func(answered bool) {
		if !answered {
			c.maybeMoved(cmd)
		}
		end()
	})
}

// Insist is Command that ends only with an answer or with ctx, which must last as long as the session.
func (c *Cache) Insist(ctx context.Context, cmd *metapb.Command) (*metapb.Response, error) {
	defer c.change(cmd)()
	if err := c.Bind(ctx, cmd); err != nil {
		return nil, err
	}
	return c.service.Retry(ctx, cmd)
}

// Publish returns when the service knows all changes of a file. Its opens and commits go there from now on, also if this session made it.
func (c *Cache) Publish(ctx context.Context, ino rfs.InodeID) error {
	c.mu.Lock()
	if f := c.files[ino]; f != nil {
		f.private = false
	}
	c.mu.Unlock()
	return c.backlog.Flush(ctx, ino)
}

// Bind gives cmd the session's number, and waits until the service knows the earlier changes that cmd depends
// on.
func (c *Cache) Bind(ctx context.Context, cmd *metapb.Command) error {
	id := c.service.Session()
	if id == 0 {
		return remote.ErrNoSession
	}
	cmd.Session = uint32(id)
	// Closes need not precede an open: their bytes are on the targets, where the service finds the sizes after a death.
	if isVisible(cmd) && (cmd.GetOpen() == nil || c.backlog.hasVisible()) {
		if err := c.backlog.Flush(ctx); err != nil || cmd.GetRename() != nil || cmd.GetUnlink().GetDir() {
			return err
		}
	}
	at := attr.Subjects(cmd)
	if len(at[0].Name) > 0 {
		return c.backlog.Flush(ctx, rfs.InodeID(at[0].Inode), rfs.InodeID(at[1].Inode), attr.Expected(cmd)[0], anyGroup)
	}
	return c.backlog.Flush(ctx, rfs.InodeID(at[0].Inode), rfs.InodeID(at[1].Inode))
}

// isVisible reports whether a command tells other clients that a program has come this far. It must not survive the client's death unless all
// earlier changes do.
func isVisible(cmd *metapb.Command) bool {
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_Create, *metapb.Command_Mknod, *metapb.Command_Link, *metapb.Command_Unlink, *metapb.Command_Rename,
		*metapb.Command_Setattr, *metapb.Command_Setxattr, *metapb.Command_Removexattr, *metapb.Command_ReserveAppend, *metapb.Command_Clone, *metapb.Command_Publish:
		return true
	case *metapb.Command_Open: // a file whose writer dies gets a new mtime
		return attr.OpenMode(op.Open.GetMode())&attr.OpenWrite != 0
	case *metapb.Command_Lock:
		return attr.LockType(op.Lock.GetSpec().GetType()) == attr.Unlock
	}
	return false
}

// Query sends a query about an inode, after the session's earlier changes of the inode.
func (c *Cache) Query(ctx context.Context, ino rfs.InodeID, q *metapb.Query) (*metapb.Response, error) {
	var linked rfs.InodeID
	if q.GetLookup() != nil {
		linked = anyGroup
	}
	if err := c.backlog.Flush(ctx, ino, linked); err != nil {
		return nil, err
	}
	return c.service.Query(ctx, q, 0)
}
