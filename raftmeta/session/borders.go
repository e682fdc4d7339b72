package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A border is a directory that lies in another Raft group than its name. The group of the name has only a stub, so the
// client asks the directory's own group for the attributes (raftmeta/state/internal/intents/intents.go).

// statsAtOnce is how many borders of a listing are asked for in parallel.
const statsAtOnce = 16

// shown returns attributes as callers see them. A group keeps its tops in its own root.
func shown(a attr.Attr) attr.Attr {
	if a.Outer != 0 && !attr.IsSnapshot(a.Inode) {
		a.Parent = a.Outer
	}
	return a
}

// beyond returns the Client of a directory that c's group has named, or nil if the directory is c's own.
func (c *Client) beyond(ctx context.Context, dir rfs.InodeID) (*Client, error) {
	if attr.IsSnapshot(dir) {
		return nil, nil
	}
	g, err := c.in(ctx, dir)
	if g == c || err != nil {
		return nil, err
	}
	return g, nil
}

// lookup is Lookup in c's own group. A name whose top is gone is half removed or half replaced, so lookup waits until
// the group has finished that, and looks again.
func (c *Client) lookup(ctx context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	for awaited := rfs.InodeID(0); ; {
		a, stub, err := c.lookupOnce(ctx, dir, name)
		if stub == 0 {
			return a, err
		} else if stub == awaited {
			return attr.Attr{}, refused(wire.StatusNotFound)
		}
		q := &metapb.Query{Op: &metapb.Query_Getattr{Getattr: &metapb.Getattr{Inode: uint64(stub), Fresh: true}}}
		if _, err := c.service.Query(ctx, q, 0); err != nil && !remote.IsAnswer(err) {
			return attr.Attr{}, err
		}
		awaited = stub
	}
}

// lookupOnce also returns the number of a stub that has no top, or 0.
func (c *Client) lookupOnce(ctx context.Context, dir rfs.InodeID, name string) (a attr.Attr, topless rfs.InodeID, err error) {
	var sub rfs.InodeID
	if len(c.groups.Members()) > 1 && !attr.IsSnapshot(dir) {
		sub = c.names.Subdirectory(dir, name)
	}
	if c.For(sub) == c {
		if a, err = c.readerOf(dir).Lookup(ctx, dir, name); err != nil || !a.IsDir() {
			return a, 0, err
		}
		sub = a.Inode
	}
	g, err := c.beyond(ctx, sub)
	if g == nil {
		return shown(a), 0, err
	}
	if a, err = g.names.Getattr(ctx, sub, false); errors.Is(err, rfs.ErrStale) {
		topless = sub
	}
	return shown(a), topless, err
}

// crossBorders gives the borders in a listing their own attributes, and waits for their groups. A stub's would not do:
// they have the owner and the mode that the directory was born with.
func (c *Client) crossBorders(ctx context.Context, list []attr.DirEntry) error {
	var borders []*attr.DirEntry
	for i := range list {
		if e := &list[i]; e.Attr != nil && e.Attr.IsDir() {
			if g, err := c.beyond(ctx, e.Inode); err != nil {
				return err
			} else if g != nil && paging.SkipsBorders(ctx) {
				e.Attr = nil
			} else if g != nil {
				borders = append(borders, e)
			}
		}
	}
	if len(borders) == 0 {
		return nil
	}
	return parallel.Each(borders, statsAtOnce, func(e *attr.DirEntry) error {
		a, err := c.GetattrLazy(ctx, e.Inode)
		if err == nil {
			e.Attr = &a
		} else if errors.Is(err, rfs.ErrStale) { // it is half removed
			return nil
		}
		return err
	})
}

// keepBorder is KeepName for a name in c's group and the top of another.
func (c *Client) keepBorder(dir rfs.InodeID, name string, top *attr.Attr) time.Duration {
	if life := c.For(top.Inode).names.Kernel.KeepAttr(top); life > 0 {
		return min(life, c.names.Kernel.KeepStub(dir, name, top.Inode))
	}
	return 0
}

// leaveBorder prepares an rmdir. If the name is known to be a border, its group then need not recall it from this client.
func (c *Client) leaveBorder(ctx context.Context, dir rfs.InodeID, name string) error {
	if len(c.groups.Members()) == 1 {
		return nil
	}
	parent := c.For(dir)
	sub := cmp.Or(c.checked(ctx).Inode, parent.names.Subdirectory(dir, name))
	if g := c.For(sub); sub != 0 && g != parent {
		return g.names.LeaveEmpty(ctx, sub)
	}
	return nil
}

// together returns the Client for a change that names several inodes, or rfs.ErrCrossDevice if they lie in different
// groups.
func (c *Client) together(ctx context.Context, a, b rfs.InodeID) (*Client, error) {
	other, err := c.in(ctx, b)
	if err != nil {
		return nil, err
	}
	if g, err := c.in(ctx, a); err != nil {
		return nil, err
	} else if g != other {
		why := fmt.Sprintf("the two places are in metadata groups %d and %d: copy instead", g.number, other.number)
		return nil, metapb.Error(wire.OpMeta, wire.StatusCrossDevice, &metapb.Response{Detail: why})
	}
	return other, other.afterOthers(ctx)
}

// birthOf returns the message for a birth. A cluster before version 8 has only group 0, and would not know the message.
func (c *Client) birthOf(ctx context.Context, b attr.Birth) (*metapb.Birth, error) {
	if b == (attr.Birth{}) {
		return nil, nil
	}
	m, err := c.Map(ctx, 0)
	switch {
	case err != nil:
		return nil, err
	case m.Has(withRaftGroups):
		return attr.BirthToPB(b), nil
	case b.InGroup && b.Group != 0:
		return nil, fmt.Errorf("metadata groups need cluster version 8: %w: see `rfs cluster upgrade`", rfs.ErrUnsupported)
	}
	return nil, nil
}
