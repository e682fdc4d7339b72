package session

import (
	"context"

	"rfs"
	"rfs/internal/base/fair"
)

// A client's death leaves a prefix of the changes of each user and each job, also across Raft groups. Each group has a
// backlog of its own, so a change that others can see first waits until the other backlogs have none that it may depend
// on. A program that stays in one group never waits. One that goes back and forth pays a round trip for each switch.
//
// A user or job depends on all that a further group's backlog had when it last changed or opened something there. So a
// stopped group holds up only those who use it. Everybody depends on the first group, without which nothing works.

// toChange is like in, for a change that other clients can see. If the change can enter the backlog, the caller
// must pass its result to used.
func (c *Client) toChange(ctx context.Context, ino rfs.InodeID) (*Client, error) {
	g, err := c.in(ctx, ino)
	if err != nil {
		return nil, err
	}
	return g, g.afterOthers(ctx)
}

// used notes the end of a call that has changed or opened something in c's group, unless it has failed. It returns err.
func (c *Client) used(ctx context.Context, err error) error {
	if c.number != 0 && err == nil {
		c.backlog.NoteDependent(fair.Of(ctx))
	}
	return err
}

// NoteUse orders the later changes of a context's user behind those in a file's group. It is meant for rfs's own client.
func (c *Client) NoteUse(ctx context.Context, ino rfs.InodeID) {
	if fair.Of(ctx).User != 0 {
		_ = c.For(ino).used(ctx, nil)
	}
}

// holdsUp reports whether c's group lacks a visible change that the calls of ctx may depend on.
func (c *Client) holdsUp(ctx context.Context) bool {
	if c.number == 0 {
		return !c.backlog.IsSettled()
	}
	return !c.backlog.IsSettledFor(ctx)
}

// afterOthers waits until no other group holds ctx up.
func (c *Client) afterOthers(ctx context.Context) error {
	all := c.groups.Members()
	if len(all) == 1 {
		return nil
	}
	for _, other := range all {
		if other != c && other.holdsUp(ctx) {
			if err := other.backlog.FlushVisible(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// isNext reports whether afterOthers would return nil at once.
func (c *Client) isNext(ctx context.Context) bool {
	for _, other := range c.groups.Members() {
		if other != c && other.holdsUp(ctx) {
			return false
		}
	}
	return true
}
