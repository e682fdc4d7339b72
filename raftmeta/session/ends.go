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
)

// A further group hears of a session's end only once all targets refuse that session. Until then the session keeps its
// opens and locks there, so a session that takes its place has to wait.

// AwaitEnd returns when the group of a file has heard of the end of a session. It is for package client/resume.
func (c *Client) AwaitEnd(ctx context.Context, ino rfs.InodeID, id rfs.SessionID) error {
	if attr.IsSnapshot(ino) {
		return nil
	}
	g, err := c.in(ctx, ino)
	if err == nil && g.number != 0 && g.lastEnded.Load() != uint32(id) {
		if err = awaitNone(ctx, g, func(s attr.SessionInfo) bool { return s.ID == id }); err == nil {
			g.lastEnded.Store(uint32(id))
		}
	}
	return failed(err, "wait for the end of session %d", id)
}

// awaitNone returns when no session of a group matches.
func awaitNone(ctx context.Context, g *Client, matches func(attr.SessionInfo) bool) error {
	rest := pause.Growing{First: 50 * time.Millisecond, Last: time.Second}
	for {
		all, err := g.listSessions(ctx, false)
		if errors.Is(err, remote.ErrGroupRemoved) {
			return nil
		}
		if !slices.ContainsFunc(all, matches) {
			return err
		}
		if !pause.For(ctx, rest.Next()) {
			return context.Cause(ctx)
		}
	}
}
