package link

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"rfs/internal/base/fair"
	"rfs/transport"
	"rfs/transport/wire"
)

// crowdedServer returns a server with enough links for rounds, whose current round is full.
func crowdedServer() *server {
	s := &server{links: map[*link]int{}, rounds: rounds{lull: new(lull), ending: true}}
	for i := range roundLinks {
		s.links[new(link)] = i
	}
	return s
}

func requestOf(k fair.Key, op wire.Op, payload int) *request {
	r := &request{op: op, dstLen: payload}
	r.turn.Key = k
	return r
}

func TestAQuietUserStartsInTheNextRound(t *testing.T) {
	s, storm, quiet := crowdedServer(), fair.Key{User: 1}, requestOf(fair.Key{User: 2}, wire.OpRead, 4096)
	for range roundRoom() {
		s.postpone(requestOf(storm, wire.OpRead, 15*costBytes))
	}
	if next, full := s.nextRound(nil); !full || int64(len(next)) != roundRoom()/16 {
		t.Fatalf("%d long requests started in a round with room for %d short ones", len(next), roundRoom())
	}
	if !s.postpone(quiet) {
		t.Fatal("a request started in a full round")
	}
	next, _ := s.nextRound(nil)
	if next[0].r != quiet || fair.DelayOf(&quiet.ctx).Behind != storm {
		t.Errorf("the round began with %v, and the quiet user waited %+v", next[0].r.turn.Key, fair.DelayOf(&quiet.ctx))
	}
	urgent := []*request{requestOf(fair.Urgent, wire.OpMeta, 0), requestOf(storm, wire.OpRaft, 0), requestOf(storm, wire.OpEvents, 0)}
	if slices.ContainsFunc(urgent, s.postpone) {
		t.Error("a request that keeps the cluster alive had to wait")
	}
}

// No handler ends before all have begun, so the rounds must go on while handlers block.
func TestRoundsDoNotWaitForHandlers(t *testing.T) {
	tr := newTransport(t, func(c *Config) { c.Streams = 1 })
	l, addr := listen(t, "tcp")
	each := int(roundRoom()/roundLinks) + 4
	var begun atomic.Int64
	all := make(chan struct{})
	serve(t, tr, l, func(ctx context.Context, r transport.Request) {
		if begun.Add(1) == int64(roundLinks*each) {
			close(all)
		}
		select {
		case <-all:
		case <-ctx.Done():
		}
		answer(ctx, r)
	})
	conns := make([]*Conn, roundLinks)
	for i := range conns {
		conns[i] = dial(t, tr, addr)
	}
	var calls sync.WaitGroup
	for _, c := range slices.Repeat(conns, each) {
		calls.Go(func() {
			if r, err := c.Call(t.Context(), wire.OpTest, nil, nil, nil); err != nil || r.Status != wire.StatusOK {
				t.Errorf("%+v, %v", r, err)
			}
		})
	}
	calls.Wait()
}
