package session

import (
	"context"
	"errors"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
)

// A session does not end in all groups at once. A further group hears of the end only once all targets refuse that
// session. A group that was recovered from a backup may call a session lost while the others still have it. The session
// keeps its opens and locks meanwhile, so one that takes its place has to wait.

// ends has the sessions that AwaitEnd has seen end in a group. It is a channel of capacity 1, so that one call asks for
// all files of the group.
type ends chan map[rfs.SessionID]bool

func newEnds() ends {
	e := make(ends, 1)
	e <- map[rfs.SessionID]bool{}
	return e
}

// AwaitEnd returns when a lost session of this client has ended in the group of a file. It is for package client/resume.
func (c *Client) AwaitEnd(ctx context.Context, ino rfs.InodeID, id rfs.SessionID) error {
	if attr.IsSnapshot(ino) || len(c.groups.others()) == 0 {
		return nil
	}
	g, err := c.in(ctx, ino)
	if err != nil {
		return inode("find the group of", ino, err)
	}
	select {
	case ended := <-g.ends:
		if !ended[id] {
			err = awaitRelease(ctx, g, id, func(*metapb.SessionInfo) bool { return true })
			ended[id] = err == nil
		}
		g.ends <- ended
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	return failed(err, "wait for the end of session %d", id)
}

// awaitRelease returns when a session has ended in a group, or is not in the way there.
func awaitRelease(ctx context.Context, g *Client, id rfs.SessionID, isInTheWay func(*metapb.SessionInfo) bool) error {
	rest := pause.Growing{First: 50 * time.Millisecond, Last: time.Second}
	for {
		rep, err := g.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListSessions{ListSessions: &metapb.ListSessions{Only: uint32(id)}}}, 0)
		if errors.Is(err, remote.ErrGroupRemoved) {
			return nil
		}
		if !slices.ContainsFunc(rep.GetSessions(), func(s *metapb.SessionInfo) bool { return s.GetId() == uint32(id) && isInTheWay(s) }) {
			return err
		}
		if !pause.For(ctx, rest.Next()) {
			return context.Cause(ctx)
		}
	}
}
