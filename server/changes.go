package server

import (
	"context"
	"fmt"
	"math"

	"rfs"
	"rfs/chunkstore"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// changes carries out a step of a resync or of a round of agreement for another member (docs/internals/resync.md).
func (s *Server) changes(ctx context.Context, q *request) {
	switch step := q.c.Flags; step {
	case peer.StepList, peer.StepTrack:
		s.listChanges(ctx, q)
	case peer.StepVersions:
		s.listVersions(ctx, q)
	case peer.StepAwait, peer.StepFlush:
		at, err := q.t.store.SyncChanges(ctx, q.c.Pool, q.c.Slot, step == peer.StepAwait)
		if ctx.Err() != nil {
			q.fail(wire.StatusCancelled, ctx.Err())
			return
		}
		q.answer(peer.AppendPositions(q.head[:0], at), err)
	case peer.StepClear:
		s.clearChanges(ctx, q)
	case peer.StepFloors:
		s.listFloors(ctx, q)
	case peer.StepRemind:
		if sl, ok := s.admit(ctx, q, nil, toLeader); ok {
			q.t.resync.Remind(sl.Ref())
			q.reply(wire.StatusOK, nil)
		}
	default:
		q.fail(wire.StatusBadRequest, fmt.Errorf("CHANGES has no step %d", step))
	}
}

func (s *Server) listChanges(ctx context.Context, q *request) {
	out := newPage(ctx, s, q)
	if out == nil {
		return
	}
	defer out.buf.Release()
	if _, ok := s.admit(ctx, q, nil, inSlot|atIndex); !ok {
		return
	}
	c, err := q.t.store.Changes(q.c.Pool, q.c.Slot, q.c.Flags == peer.StepTrack)
	if err != nil {
		q.failStore(err)
		return
	}
	for _, key := range c.Shards {
		out.b = peer.AppendStripes(out.b, peer.StripeOf(key))
	}
	if !out.fits() {
		q.tooLong(len(out.b))
		return
	}
	q.push(wire.StatusOK, peer.AppendPositions(peer.AppendPositions(q.head[:0], c.Runs...), c.Agreed...), out.buf, len(out.b))
}

// listVersions is a LIST of only the stripes that the request names.
func (s *Server) listVersions(ctx context.Context, q *request) {
	keys, err := q.shardsOf(q.Header()[wire.CommonSize:])
	s.listShards(ctx, q, err, math.MaxUint32, func(yield func(chunkstore.Shard, error) bool) {
		for _, key := range keys {
			vs, err := q.t.store.Versions(key)
			if (len(vs) > 0 || err != nil) && !yield(chunkstore.Shard{Key: key, Versions: vs}, err) {
				return
			}
		}
	})
}

// listFloors answers with as many floors as fit the reply.
func (s *Server) listFloors(ctx context.Context, q *request) {
	out := newPage(ctx, s, q)
	if out == nil {
		return
	}
	defer out.buf.Release()
	if _, ok := s.admit(ctx, q, nil, inSlot|atIndex); !ok {
		return
	}
	floors, err := q.t.store.FloorsAfter(q.c.Key.Inode, q.c.Key.Stripe, out.max/peer.FloorSize)
	if err != nil {
		q.failStore(err)
		return
	}
	for _, f := range floors {
		out.b = peer.AppendFloor(out.b, f)
	}
	q.push(wire.StatusOK, nil, out.buf, len(out.b))
}

// clearChanges ends a round. It checks no epoch, because what the round has seen stays true when the map changes.
func (s *Server) clearChanges(ctx context.Context, q *request) {
	at, _, err := peer.DecodePositions(q.Header()[wire.CommonSize:])
	if err != nil || len(at) < 2 {
		q.fail(wire.StatusBadRequest, fmt.Errorf("CHANGES of %d bytes lacks its positions", len(q.Header())))
		return
	}
	var list []byte
	if n := q.PayloadLen(); n > 0 {
		buf, err := s.opts.Arena.Get(ctx, n)
		if err == nil {
			defer buf.Release()
			err = q.Pull(ctx, buf, 0, n)
		}
		if err != nil {
			q.fail(wire.StatusUnavailable, err)
			return
		}
		list = buf.Bytes()[:n]
	}
	differ, err := q.shardsOf(list)
	if _, ok := s.admit(ctx, q, err, atIndex); ok {
		q.answer(nil, q.t.store.ClearChanges(q.c.Pool, q.c.Slot, at[0], at[1:], differ))
	}
}

// shardsOf decodes a list of stripes, and returns their shards at the request's position.
func (q *request) shardsOf(list []byte) ([]rfs.ShardKey, error) {
	xs, err := peer.DecodeStripes(list)
	keys := make([]rfs.ShardKey, len(xs))
	for i, x := range xs {
		keys[i] = rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: q.c.Key.Shard}
	}
	return keys, err
}
