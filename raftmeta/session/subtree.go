package session

import (
	"context"

	"rfs"
	"rfs/raftmeta/metapb"
)

// AskSubtree sends a query about a directory tree. Only ListHashes recalls delegations. Other queries see the changes
// of other clients once they are reported, usually within 50 ms. Scans are answered by a follower.
func (c *Client) AskSubtree(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	switch {
	case q.GetScan() != nil:
		return c.scan(ctx, q)
	case q.GetListHashes() != nil:
		return c.listHashes(ctx, q)
	case q.GetGetRules() != nil:
		return c.rules(ctx, q)
	case q.GetListSnapshots() != nil:
		return c.listSnapshots(ctx, q)
	case q.GetReadStream() != nil:
		return c.readStream(ctx, q)
	}
	return c.askGroup(ctx, q)
}

// askGroup sends a query to the Raft group of its directory.
func (c *Client) askGroup(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	c, err := c.in(ctx, rfs.InodeID(q.GetDir()))
	if err != nil {
		return nil, err
	}
	if q.GetScan() != nil && q.GetScan().GetCursor() == nil || q.GetDiff() != nil && q.GetDiff().GetCursor() == nil || q.GetListHashes().GetItself() || len(q.GetFindStock().GetAll()) > 0 {
		if err := c.backlog.Flush(ctx); err != nil {
			return nil, err
		}
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_Subtree{Subtree: q}}, int(q.GetBytes())+32<<10)
	return rep.GetSubtree(), err
}

// ChangeSubtree sends a command about a directory and what is below it.
func (c *Client) ChangeSubtree(ctx context.Context, cmd *metapb.SubtreeCommand) (*metapb.SubtreeReply, error) {
	c, err := c.in(ctx, rfs.InodeID(cmd.GetDir()))
	if err != nil {
		return nil, err
	}
	rep, err := c.afterBacklog(ctx, &metapb.Command{Op: &metapb.Command_Subtree{Subtree: cmd}})
	switch page := rep.GetSubtree(); {
	case err != nil:
	case page.GetCrossing() != nil:
		return c.crossRoutes(ctx, cmd, page.GetCrossing())
	case cmd.GetOpenStream().GetEverywhere() && page.GetStream().GetEpoch() != 0:
		err = c.openParts(ctx, rfs.InodeID(cmd.GetDir()), page)
	}
	return rep.GetSubtree(), err
}

// SetAgeRule sets the rule that purges old files below a directory, and returns the rule as stored. It requires a
// member's key.
func (c *Client) SetAgeRule(ctx context.Context, rule *metapb.AgeRule) (*metapb.AgeRule, error) {
	c, err := c.in(ctx, rfs.InodeID(rule.GetAccount()))
	if err != nil {
		return rule, inode("set the purge of", rfs.InodeID(rule.GetAccount()), err)
	}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_AgeRule{AgeRule: rule}})
	if stored := rep.GetSubtree().GetRules(); len(stored) > 0 {
		rule = stored[0]
	}
	return rule, inode("set the purge of", rfs.InodeID(rule.GetAccount()), err)
}
