package server

import (
	"context"

	"rfs"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// tooLong answers that a list of n bytes does not fit the reply.
func (q *request) tooLong(n int) {
	q.reply(wire.StatusUnavailable, wire.AppendTooLong(q.head[:0], n))
}

// callForList calls a target for a list of versions, and hands the reply to use. It lends room bytes, and more if the target needs them:
// a stripe whose versions cannot be listed could never be folded or synced.
func (s *Server) callForList(ctx context.Context, m *placement.Map, target rfs.TargetID, op wire.Op, hdr []byte, room int, use func(header, list []byte) error) error {
	buf, err := s.opts.Background.Get(ctx, room)
	if err != nil {
		return err
	}
	rep, err := s.call(ctx, m, target, op, hdr, nil, buf)
	if err == nil {
		err = use(rep.Header, buf.Bytes()[:rep.Pushed])
	}
	buf.Release()
	if need := wire.TooLong(rep.Status, rep.Header); need > room && room < transport.MaxPayload {
		return s.callForList(ctx, m, target, op, hdr, min(2*need, transport.MaxPayload), use) // more versions may have come
	}
	return err
}
