package server

import (
	"context"

	"rfs"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// extent answers with the file offset at which the inode's bytes on this target end. With FlagMissing it answers for
// the data shards of a stripe that no member has, which the leader must rebuild first.
func (s *Server) extent(ctx context.Context, q *request) {
	e, err := wire.DecodeExtent(q.Header())
	layout := rfs.Layout{Pool: e.Pool, K: e.K, M: e.M, Unit: e.Unit, Cell: e.Cell}
	if e.Flags&wire.FlagMissing == 0 {
		if _, ok := s.admit(ctx, q, err, atIndex); ok {
			end, err := q.t.store.Extent(e.Key.Inode, layout)
			q.answer(wire.AppendExtentReply(q.head[:0], end), err)
		}
	} else if sl, ok := s.admit(ctx, q, err, toLeader); ok {
		end, err := s.leader.MissingEnd(ctx, &q.t.chores, s.healer.Job(sl.Slot, peer.StripeOf(e.Key)), layout)
		q.answerLed(wire.AppendExtentReply(q.head[:0], end), err)
	}
}
