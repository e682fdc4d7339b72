package session

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// The requests about trashes, rules and snapshots go on across borders, as scans do (crossing.go).

// rules answers a GetRules.
func (c *Client) rules(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	rep, err := c.askGroup(ctx, q)
	switch {
	case err != nil:
		return nil, err
	case rep.GetCrossing() != nil:
		rest := restOf(q, rep)
		rest.GetGetRules().Total = q.GetGetRules().GetTotal()
		return c.rules(ctx, rest)
	case rep.GetMore():
		rep.More = false
		return rep, c.addUp(ctx, rep.GetTrash())
	}
	return rep, nil
}

// addUp gives a trash the sums of its parts in all groups.
func (c *Client) addUp(ctx context.Context, bin *metapb.Trash) error {
	all, err := c.everyGroup(ctx)
	if err != nil {
		return err
	}
	var files, size atomic.Int64
	err = parallel.Each(all, route.MaxGroups, func(g *Client) error {
		op := &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Part: bin}}
		rep, err := g.askGroup(ctx, &metapb.SubtreeQuery{Dir: uint64(rfs.RootInode), Op: op})
		files.Add(rep.GetTrash().GetFiles())
		size.Add(rep.GetTrash().GetBytes())
		return failed(err, "the trash in metadata group %d", g.number)
	})
	bin.Files, bin.Bytes = files.Load(), size.Load()
	return err
}

// listSnapshots answers a ListSnapshots. It follows the account up to the group in which it begins.
func (c *Client) listSnapshots(ctx context.Context, q *metapb.SubtreeQuery) (*metapb.SubtreeReply, error) {
	rep, err := c.askGroup(ctx, q)
	if rep.GetCrossing() == nil || err != nil {
		return rep, err
	}
	outer, err := c.groups.first.listSnapshots(ctx, restOf(q, rep))
	if err == nil {
		outer.Way = append(outer.Way, rep.GetWay()...)
	}
	return outer, err
}

// crossRoutes goes on with a Restore or Forget whose first route has met a border. It takes the following routes along
// that lead the same way. The asker sends the others again.
func (c *Client) crossRoutes(ctx context.Context, cmd *metapb.SubtreeCommand, at *metapb.Crossing) (*metapb.SubtreeReply, error) {
	rest, routes := &metapb.SubtreeCommand{Dir: at.GetTop(), Caller: cmd.GetCaller()}, new(metapb.Routes)
	all := cmd.GetRestore().GetAll()
	if rest.Op = (&metapb.SubtreeCommand_Restore{Restore: routes}); len(all) == 0 {
		all, rest.Op = cmd.GetForget().GetAll(), &metapb.SubtreeCommand_Forget{Forget: routes}
	}
	way, _ := cutRoute(all[0], int(at.GetNames()))
	for _, r := range all {
		before, after := cutRoute(r, int(at.GetNames()))
		if after == nil || !bytes.Equal(before.GetPath(), way.GetPath()) || !slices.Equal(before.GetNumbers(), way.GetNumbers()) {
			break
		}
		routes.All = append(routes.All, after)
	}
	rep, err := c.ChangeSubtree(ctx, rest)
	if errors.Is(err, rfs.ErrNotFound) { // the top has gone meanwhile
		return &metapb.SubtreeReply{Outcomes: []uint32{uint32(wire.StatusNotFound)}}, nil
	}
	return rep, err
}

// cutRoute splits a route after its first n names. after is nil if it has no more.
func cutRoute(r *metapb.Route, n int) (before, after *metapb.Route) {
	names := bytes.SplitN(r.GetPath(), []byte("/"), n+1)
	if len(names) <= n {
		return r, nil
	}
	rest, numbers := names[n], min(n, len(r.GetNumbers()))
	return &metapb.Route{Path: r.GetPath()[:len(r.GetPath())-len(rest)], Numbers: r.GetNumbers()[:numbers]},
		&metapb.Route{Path: rest, Numbers: r.GetNumbers()[numbers:]}
}
