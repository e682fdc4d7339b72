package server

import (
	"context"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// extent returns the file offset behind the inode's last byte on this target or, with FlagMissing, on the data members of a stripe that lack their shards.
func (s *Server) extent(ctx context.Context, q *request) {
	e, err := wire.DecodeExtent(q.Header())
	layout := rfs.Layout{Pool: e.Pool, K: e.K, M: e.M, Unit: e.Unit, Cell: e.Cell}
	if e.Flags&wire.FlagMissing != 0 && err == nil {
		s.missingExtent(ctx, q, e.Key, layout)
		return
	}
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	end, err := q.t.store.Extent(e.Key.Inode, layout)
	if err != nil {
		q.failStore(err)
		return
	}
	q.reply(wire.StatusOK, wire.AppendExtentReply(q.head[:0], end))
}

func (s *Server) missingExtent(ctx context.Context, q *request, key rfs.ShardKey, layout rfs.Layout) {
	sl, ok := s.admit(ctx, q, nil, toLeader)
	if !ok {
		return
	}
	end, err := s.leader.MissingEnd(ctx, &q.t.chores, s.healer.Job(sl.Slot, peer.StripeOf(key)), layout)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	q.reply(wire.StatusOK, wire.AppendExtentReply(q.head[:0], end))
}
