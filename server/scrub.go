package server

import (
	"context"
	"errors"
	"time"

	"rfs/internal/parity"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// scrub answers a SCRUB, whose flags say what is asked.
func (s *Server) scrub(ctx context.Context, q *request) {
	switch {
	case q.c.Flags&parity.FlagRange != 0:
		s.scrubRange(ctx, q)
	case q.c.Flags&parity.FlagAhead != 0:
		s.scrubAhead(q)
	case q.c.Flags&parity.FlagStripe != 0:
		s.scrubStripe(ctx, q)
	default:
		s.scrubProgress(q)
	}
}

// scrubProgress answers with the progress of the target's scrub. With FlagScrub it also starts a pass.
func (s *Server) scrubProgress(q *request) {
	u, err := q.t.store.Stat()
	if err != nil {
		q.failStore(err)
		return
	}
	rep := q.t.scrub.Progress(q.c.Flags&wire.FlagScrub != 0)
	rep.Stored = u.Used
	q.reply(wire.StatusOK, wire.AppendScrubReply(q.head[:0], &rep))
}

func (s *Server) scrubRange(ctx context.Context, q *request) {
	r, err := parity.Decode[parity.Range](q.Header()[wire.CommonSize:])
	if _, ok := s.admit(ctx, q, err, inSlot); !ok {
		return
	}
	end, err := s.beginTask(ctx, q.t, time.Duration(r.Millis)*time.Millisecond)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	defer end()
	q.answer(q.t.scrub.Follow(&q.c, r))
}

func (s *Server) scrubAhead(q *request) {
	var yes []byte
	if sl, ok := peer.Find(s.Map(), q.c.Pool, q.c.Slot); ok && q.t.scrub.Ahead(sl) {
		yes = []byte{1}
	}
	q.reply(wire.StatusOK, yes)
}

func (s *Server) scrubStripe(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader)
	if !ok {
		return
	}
	j := s.healer.Job(sl.Slot, peer.StripeOf(r.Key))
	if !j.AllReadable() {
		q.fail(wire.StatusUnavailable, errors.New("a member of the slot is not in sync"))
		return
	}
	switch odd, err := j.CheckParity(ctx, r.Tag, r.Flags&parity.FlagReplace != 0); {
	case errors.Is(err, parity.ErrUndecided):
		q.reply(wire.StatusOK, append([]byte{1}, odd...))
	case len(odd) > 0:
		q.answerLed(append([]byte{0}, odd...), err)
	default:
		q.answerLed(nil, err)
	}
}
