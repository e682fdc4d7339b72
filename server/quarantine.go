package server

import (
	"context"
	"encoding/json"
	"fmt"

	"rfs"
	"rfs/internal/quarantine"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// listedStripes is how many stripes of the quarantine one answer lists.
const listedStripes = 1024

// quarantine answers a QUARANTINE, whose flags are the step. Only the slot's leader has to be a member of it.
func (s *Server) quarantine(ctx context.Context, q *request) {
	var r quarantine.Request
	var need condition
	if q.c.Flags == quarantine.StepCheck || q.c.Flags == quarantine.StepRestore {
		need = toLeader
	}
	sl, ok := s.admit(ctx, q, json.Unmarshal(q.Header()[wire.CommonSize:], &r), need)
	if !ok {
		return
	}
	var rep quarantine.Reply
	var err error
	switch kept, x := q.t.reclaim.Quarantine, quarantine.StripeOf(&q.c); q.c.Flags {
	case quarantine.StepList:
		rep.Stripes, rep.Cursor = kept.List(r.Cursor, listedStripes)
	case quarantine.StepFloor:
		rep.Trimmed = peer.MaxTag(q.t.store.Floor(x.Inode, x.Stripe), q.t.store.CopiedFloor(x.Inode, x.Stripe))
	case quarantine.StepCopies:
		rep.Copies = kept.Copies(x)
	case quarantine.StepCheck, quarantine.StepRestore:
		j := s.healer.Job(sl.Slot, peer.StripeOf(q.c.Key))
		rep.Verdict, err = s.leader.Restore(ctx, j, &r, q.c.Flags == quarantine.StepRestore)
	case quarantine.StepSend:
		err = s.sendKept(ctx, q, r.Part)
	case quarantine.StepDiscard:
		kept.Discard(x)
	default:
		q.fail(wire.StatusBadRequest, fmt.Errorf("QUARANTINE has no step %d", q.c.Flags))
		return
	}
	var b []byte
	if err == nil {
		b, err = json.Marshal(rep)
	}
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
	} else if len(b) > q.CapLen() {
		q.tooLong(len(b))
	} else if out := newPage(ctx, s, q); out != nil {
		defer out.buf.Release()
		q.push(wire.StatusOK, nil, out.buf, copy(out.buf.Bytes(), b))
	}
}

// sendKept sends a part from the quarantine to the live members of its position, in the leader's epoch.
func (s *Server) sendKept(ctx context.Context, q *request, p quarantine.Part) error {
	sl, _ := s.locateNewest(ctx, &q.c)
	if sl.Pool == nil || sl.Epoch != q.c.Epoch {
		return fmt.Errorf("slot %d of pool %d: %w", q.c.Slot, q.c.Pool, rfs.ErrStaleEpoch)
	}
	v, err := q.t.reclaim.Quarantine.Get(quarantine.StripeOf(&q.c), p)
	if err != nil {
		return err
	}
	buf, err := s.opts.Background.Get(ctx, max(len(v.Payload), rfs.BlockSize))
	if err != nil {
		return err
	}
	defer buf.Release()
	n := copy(buf.Bytes(), v.Payload)
	j := s.healer.Job(sl.Slot, peer.StripeOf(q.c.Key))
	a := stripe.Action{ID: stripe.ID{Tag: v.Tag, Kind: v.Kind()}}
	a.Version = stripe.Version{W: v.W, Fold: v.Flags&wire.FlagFold != 0}
	for i, m := range j.View.Members {
		if a.Member = i; m.Pos == p.Shard && err == nil {
			err = j.SendVersion(ctx, a, n, buf, v.Segments, v.CRCs)
		}
	}
	return err
}
