package session

import (
	"context"
	"errors"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
)

// BordersInto asks the leader of c's group for the names that lead from there into other groups. The result has an
// element for each of these, in their order.
func (c *Client) BordersInto(ctx context.Context, groups []uint32) ([]attr.Borders, error) {
	rep, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{Leader: true, BordersInto: groups}}})
	if err == nil && len(rep.GetReplica().GetBorders()) != len(groups) {
		err = rfs.ErrUnsupported
	}
	if err != nil {
		return nil, failed(err, "list the borders of metadata group %d", c.number)
	}
	all := make([]attr.Borders, len(groups))
	for i, b := range rep.GetReplica().GetBorders() {
		all[i].Count = int(b.GetCount())
		for _, x := range b.GetNamed() {
			all[i].Named = append(all[i].Named, attr.Border{Dir: rfs.InodeID(x.GetDir()), Name: string(x.GetName())})
		}
	}
	return all, nil
}

// HasGroups reports whether the cluster has ever had a further group, as the leader said in its last answer to
// LeaderStatus, Versions, Sessions or Accounts. It sends no request.
func (c *Client) HasGroups() bool { return c.groups.several.Load() }

// noteGroups takes what HasGroups reports from an answer.
func (c *Client) noteGroups(rep *metapb.Response) {
	if len(rep.GetGroup()) > 0 {
		c.groups.several.Store(true)
	}
}

// addHoldings adds to sessions what they hold in the further groups.
func (c *Client) addHoldings(ctx context.Context, sessions []attr.SessionInfo) error {
	all, err := c.everyGroup(ctx)
	if err != nil {
		return failed(err, "list the sessions")
	}
	ctx, cancel := context.WithTimeout(ctx, remote.FirstAttempt)
	defer cancel()
	further := all[1:]
	lists, errs := make([][]attr.SessionInfo, len(further)), make([]error, len(further))
	_ = parallel.For(len(further), len(further), func(i int) error {
		lists[i], errs[i] = further[i].listSessions(ctx, false)
		return nil
	})
	partial, byID := errors.Join(errs...) != nil, map[rfs.SessionID]*attr.SessionInfo{}
	for i := range sessions {
		sessions[i].Partial, byID[sessions[i].ID] = partial, &sessions[i]
	}
	for _, x := range slices.Concat(lists...) {
		if s := byID[x.ID]; s != nil {
			s.Files, s.Writing, s.Dirs, s.Locks = s.Files+x.Files, s.Writing+x.Writing, s.Dirs+x.Dirs, s.Locks+x.Locks
		}
	}
	return nil
}
