package peering

import (
	"context"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// poolSearches runs one search for a pool's users at a time. A search can take minutes, so it outlives the request
// that has started it. The zero value is ready.
type poolSearches struct {
	mu   sync.Mutex
	last *poolSearch
}

type poolSearch struct {
	token uint64
	ended <-chan struct{}
	rep   *metapb.Response // is set before the end
}

// servePoolUser answers "not empty" if the group uses a pool, and "pending" until it knows.
func (p *Peers) servePoolUser(ctx context.Context, op *grouppb.PoolRemoval) *metapb.Response {
	ctx, cancel := context.WithTimeout(ctx, callTime/2)
	defer cancel()
	if p.State.Map().Epoch < rfs.Epoch(op.GetEpoch()) { // the pool is still open here
		if p.follower == nil {
			return metapb.Refused(wire.StatusStaleEpoch)
		}
		p.CatchUp(ctx)
		return &metapb.Response{Pending: true}
	}
	if s := p.searchFor(op); pause.Await(ctx, s.ended) == nil && s.token == op.GetToken() && p.ctx.Err() == nil {
		return &metapb.Response{Status: s.rep.GetStatus(), Detail: s.rep.GetDetail()}
	}
	return &metapb.Response{Pending: true}
}

// searchFor returns the search of a request, or another one that has to end first.
func (p *Peers) searchFor(op *grouppb.PoolRemoval) *poolSearch {
	all := &p.searches
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.last; s != nil && (s.token == op.GetToken() || s.rep == nil) {
		return s
	}
	ended := make(chan struct{})
	s := &poolSearch{token: op.GetToken(), ended: ended}
	all.last = s
	p.spawn(func() {
		defer close(ended)
		user, err := p.view.PoolUser(p.ctx, rfs.PoolID(op.GetPool()))
		all.mu.Lock()
		defer all.mu.Unlock()
		switch {
		case err != nil:
			s.rep = metapb.Refuse(wire.StatusIO, "%v", err)
		case user != "":
			s.rep = metapb.Refuse(wire.StatusNotEmpty, "it is used by %s", user)
		default:
			s.rep = &metapb.Response{}
		}
	})
	return s
}
