package session

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session/internal/rest"
	"rfs/transport/wire"
)

// groups has a Client for each Raft group that the first Client has used. Each has its own cache, backlog and locks. A
// call finds the Client of its inode, and goes on there:
//
//	call --> Client of the first group --route--> Client of group 3 --> group 3
//	            | opens the session,                 | joins that session with its first request,
//	            | renews its lease                   | and polls for the group's recalls until it rests (internal/rest)
//
// Invariant: all Clients are in the same session, and lose it together.
type groups struct {
	*route.Router[*Client]
	first   *Client
	delays  atomic.Int64 // callers of DelayNames
	several atomic.Bool  // for HasGroups

	tableVersion atomic.Uint64 // of the last answer to a poll

	mu      sync.Mutex
	further []*Client // only grows
	open    *session  // the first Client's, or nil
	limited []fair.Limit
	closed  bool
}

func newGroups(first *Client) *groups {
	gs := &groups{first: first}
	gs.Router = route.New(first, func(ctx context.Context) (*grouppb.Table, error) { return first.service.Table(ctx) }, gs.add)
	return gs
}

// add makes the Client of a further group.
func (gs *groups) add(g *grouppb.Group) *Client {
	first := gs.first
	c := &Client{cfg: first.cfg, log: first.log.With(slog.Any("group", g.GetNumber())), trace: first.trace, groups: gs, number: g.GetNumber()}
	c.connect(remote.Config{Replicas: remote.AddrsOf(g), Group: g.GetNumber(), First: first.service, Join: c.join, Table: gs.Refresh})
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.further = append(gs.further, c)
	c.backlog.SetLimited(first.KeyOf(context.Background()), gs.limited)
	if gs.closed {
		c.service.Close()
	} else if s := gs.open; s != nil && s.ctx.Err() == nil {
		c.follow(s)
	}
	return c
}

// others returns the Clients of the further groups. The caller must not change the slice.
func (gs *groups) others() []*Client {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	return slices.Clip(gs.further)
}

// all returns the Clients of all groups that have been used, the first one first.
func (gs *groups) all() []*Client { return append([]*Client{gs.first}, gs.others()...) }

// begin has the further groups take part in a session of the first, or in no new one if s is nil.
func (gs *groups) begin(s *session) {
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if gs.open = s; s != nil {
		for _, c := range gs.further {
			c.follow(s)
		}
	}
}

func (gs *groups) setLimited(limited []fair.Limit) {
	own := gs.first.KeyOf(context.Background())
	gs.first.backlog.SetLimited(own, limited)
	gs.mu.Lock()
	defer gs.mu.Unlock()
	gs.limited = limited
	for _, c := range gs.further {
		c.backlog.SetLimited(own, limited)
	}
}

// maxFill is how many full caches of names a client may have in all. The groups in use then still have room after a trim.
const maxFill = 3

// trim bounds the memory of a client that has walked through many groups.
func (gs *groups) trim() {
	all, fill := gs.all(), 0.0
	for _, c := range all {
		fill += c.names.Fill()
	}
	if fill > maxFill {
		for _, c := range all {
			c.names.Trim(len(all))
		}
	}
}

// close ends the connections of all groups.
func (gs *groups) close() {
	gs.mu.Lock()
	gs.closed = true
	gs.mu.Unlock()
	for _, c := range gs.all() {
		c.service.Close()
	}
}

// follow begins a further group's part of a session. The group hears of it with the first request.
func (c *Client) follow(first *session) {
	s := &session{id: first.id, name: first.name, events: first.events, ctx: first.ctx, stop: first.stop}
	s.joining, s.joined, s.rest = make(chan struct{}, 1), make(chan struct{}), rest.New()
	c.run(s)
}

// errEnded is the answer to a request of a session that the client has left.
var errEnded = metapb.Error(wire.OpMeta, wire.StatusSessionLost, nil)

// join returns once the further group knows the session. It precedes each request.
func (c *Client) join(ctx context.Context, id rfs.SessionID) error {
	s := c.sess.Load()
	if s == nil || s.id != id {
		return errEnded
	}
	if s.rest.Use(); s.hasJoined() {
		return nil
	}
	select {
	case s.joining <- struct{}{}:
		defer func() { <-s.joining }()
	case <-s.joined:
	case <-ctx.Done():
		return errors.Join(rfs.ErrUnavailable, context.Cause(ctx))
	}
	if s.hasJoined() {
		return nil
	}
	op := &metapb.OpenSession{Name: s.name, Joins: uint32(id)}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: op}})
	if err == nil {
		s.lease = time.Duration(rep.GetLease())
		c.noteSettings(rep)
		close(s.joined)
	}
	return err
}

func (s *session) hasJoined() bool {
	select {
	case <-s.joined:
		return true
	default:
		return false
	}
}

// leave ends a session in the further groups that it has joined. A group that does not answer hears of the end from the
// first one.
func (gs *groups) leave(ctx context.Context, id rfs.SessionID) {
	ctx, cancel := context.WithTimeout(ctx, remote.FirstAttempt)
	defer cancel()
	_ = parallel.Each(gs.others(), route.MaxGroups, func(c *Client) error {
		if s := c.sess.Load(); s == nil || s.id != id || !s.hasJoined() {
			return nil
		}
		return c.endSession(ctx, id)
	})
}

// Group returns the client for one Raft group. It is a part of c, and ends with it. Its calls that name no inode go to
// that group, as do those for the root directory. There the root has the group's tops, named by their numbers.
func (c *Client) Group(ctx context.Context, number uint32) (*Client, error) {
	return c.groups.Member(ctx, number)
}

// GroupOf returns the Raft group of an inode. It asks the service only if the inode's block of numbers is new to the
// client.
func (c *Client) GroupOf(ctx context.Context, ino rfs.InodeID) (uint32, error) {
	return c.groups.GroupOf(ctx, ino)
}

// For returns Group for a file that the client has open. It is meant for rfs's own client.
func (c *Client) For(ino rfs.InodeID) *Client {
	if number, _ := c.groups.Known(ino); number != 0 {
		if g := c.groups.Members()[number]; g != nil {
			return g
		}
	}
	return c
}

// in returns the Client that answers for an inode.
func (c *Client) in(ctx context.Context, ino rfs.InodeID) (*Client, error) {
	number, err := c.groups.GroupOf(ctx, ino)
	if err != nil || number == 0 {
		return c, err
	}
	return c.groups.Member(ctx, number)
}

// everyGroup returns the Clients of all groups that may have inodes, the first one first.
func (c *Client) everyGroup(ctx context.Context) ([]*Client, error) {
	table, err := c.groups.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	all := []*Client{c.groups.first}
	for _, g := range table.GetGroups() {
		if state := g.GetState(); state == grouppb.Group_ACTIVE || state == grouppb.Group_DRAINING {
			m, err := c.groups.Member(ctx, g.GetNumber())
			if err != nil {
				return nil, err
			}
			all = append(all, m)
		}
	}
	return all, nil
}

// spreadVersion makes the further groups take the cluster's version now, as any request of a client with the newest map
// does. So the next program finds it everywhere. A group that does not answer takes it with its next report.
func (c *Client) spreadVersion(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, remote.FirstAttempt)
	defer cancel()
	if _, err := c.RefreshMap(ctx); err != nil {
		return
	}
	if groups, err := c.everyGroup(ctx); err == nil {
		for _, g := range groups[1:] {
			_, _ = g.service.Query(ctx, &metapb.Query{Op: &metapb.Query_GetGroups{GetGroups: &metapb.GetGroups{}}}, 0)
		}
	}
}

// made notes the inode of an answer to a Create or Mknod. Its block may be newer than the client's table.
func (c *Client) made(a *attr.Attr) {
	if c.number != 0 && a.Inode != 0 && a.Outer == 0 {
		c.groups.Note(a.Inode, c.number)
	}
}
