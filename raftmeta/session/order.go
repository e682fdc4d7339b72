package session

import (
	"context"

	"rfs"
)

// A client's death leaves a prefix of its changes, also across Raft groups. Each group has a backlog of its own, so a
// change that others can see first waits until the other backlogs have none. A program that stays in one group never
// waits. One that goes back and forth pays a round trip for each switch.

// toChange is like in, for a change that other clients can see.
func (c *Client) toChange(ctx context.Context, ino rfs.InodeID) (*Client, error) {
	g, err := c.in(ctx, ino)
	if err != nil {
		return nil, err
	}
	return g, g.afterOthers(ctx)
}

// afterOthers waits until the other groups have all visible changes of the session.
func (c *Client) afterOthers(ctx context.Context) error {
	all := c.groups.Members()
	if len(all) == 1 {
		return nil
	}
	for _, other := range all {
		if other != c {
			if err := other.backlog.FlushVisible(ctx); err != nil {
				return err
			}
		}
	}
	return nil
}

// isNext reports whether afterOthers would return nil at once.
func (c *Client) isNext() bool {
	for _, other := range c.groups.Members() {
		if other != c && !other.backlog.IsSettled() {
			return false
		}
	}
	return true
}
