package session

import (
	"context"
	"errors"
	"fmt"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
)

// RemovePool removes a pool that nothing uses, or fails with rfs.ErrNotEmpty. All Raft groups must answer, and each
// reads all its inodes twice. The first pool cannot be removed.
//
// A caller that dies may leave the pool closed to new directories and jobs. The next call removes or opens it.
func (c *Client) RemovePool(ctx context.Context, name string) error {
	return failed(c.groups.first.removePool(ctx, name), "remove pool %q", name)
}

func (c *Client) removePool(ctx context.Context, name string) error {
	m, err := c.RefreshMap(ctx)
	if err != nil {
		return err
	}
	p := m.PoolByName(name)
	switch {
	case p == nil:
		return fmt.Errorf("`rfs pool ls` lists the pools: %w", rfs.ErrNotFound)
	case p.ID == 0:
		return fmt.Errorf("the first pool is the default of all directories, and stays: %w", rfs.ErrInvalid)
	case !m.Has(withPoolRemoval):
		return fmt.Errorf("that needs cluster version 9: %w: see `rfs cluster upgrade`", rfs.ErrUnsupported)
	case m.Removals.Closed != p.ID: // a mistaken name must not disturb the users of that pool
		if err := c.checkUnused(ctx, p.ID, 0); err != nil {
			return err
		}
	}
	closed, err := c.stepRemoval(ctx, p.ID, 0)
	if err == nil {
		err = c.checkUnused(ctx, p.ID, closed)
	}
	if err == nil {
		_, err = c.stepRemoval(ctx, p.ID, closed)
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*remote.FirstAttempt)
	defer cancel()
	_, stillClosed := c.stepRemoval(ctx, 0, 0)
	return errors.Join(err, failed(stillClosed, "the pool takes no new directories until this is tried again"))
}

// stepRemoval sends a grouppb.PoolRemoval, and returns the epoch of the map after it.
func (c *Client) stepRemoval(ctx context.Context, id rfs.PoolID, epoch uint32) (uint32, error) {
	op := &grouppb.Command_RemovePool{RemovePool: &grouppb.PoolRemoval{Pool: uint32(id), Epoch: epoch}}
	rep, err := c.service.Command(ctx, (&grouppb.Command{Op: op}).Wrap())
	return rep.GetMapEpoch(), err
}

// checkUnused returns nil if no group uses a pool at a time when it has the map of the epoch. A group that is added
// later begins with a newer map.
func (c *Client) checkUnused(ctx context.Context, id rfs.PoolID, epoch uint32) error {
	groups, err := c.Groups(ctx)
	if err != nil {
		return err
	}
	op := &grouppb.Query_PoolUser{PoolUser: &grouppb.PoolRemoval{Pool: uint32(id), Epoch: epoch, Token: random.Uint64()}}
	return parallel.Each(groups, len(groups), func(g attr.Group) error {
		own, err := c.Group(ctx, g.Number)
		if err == nil {
			_, err = own.service.Query(ctx, (&grouppb.Query{Op: op}).Wrap(), 0)
		}
		if len(groups) > 1 {
			err = failed(err, "group %d", g.Number)
		}
		return err
	})
}
