package server

import (
	"context"
	"errors"
	"fmt"
	"time"

	"rfs/internal/base/hlc"
	"rfs/internal/base/pause"
	"rfs/server/internal/leader"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// This file contains the handlers for requests to a slot's leader. Package leader does the actual work.

// minResolveAge is how old a prepared version must be before the leader settles it for a reader.
const minResolveAge = 10 * time.Millisecond

// resolve settles a stripe's versions for a reader, or for a target that is being synced. With FlagFold it
// folds the stripe for another member.
func (s *Server) resolve(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader)
	if !ok {
		return
	}
	j := s.healer.Job(sl.Slot, peer.StripeOf(r.Key))
	if r.Flags&wire.FlagFold != 0 && r.Session == 0 && q.Peer().Role.IsMember() {
		q.answerLed(wire.AppendResolveReply(q.head[:0], &wire.ResolveReply{}), s.leader.Fold(ctx, &q.t.chores, j, r.Tag))
		return
	}
	if r.Flags&wire.FlagSync != 0 {
		j.View.Sync = true
		j.InBackground(q.t.id)
	}
	// The write that the reader saw may still be in progress. Settling it makes the members refuse its tag, which
	// forces the writer to send its remaining shards again. So give a recent write some time to finish.
	if young := minResolveAge - time.Since(hlc.Time(r.Tag.HLC)); r.Session != 0 && r.Tag.Session != 0 && young > 0 {
		pause.For(ctx, min(young, minResolveAge))
	}
	res, err := s.leader.Resolve(ctx, j, r.Tag)
	if res.Stuck != (stripe.ID{}) && j.View.HolderAway { // a fold may wait for the report that the others are alive
		q.t.resync.SyncAsked()
	}
	rep := wire.ResolveReply{Newest: res.Newest, Forward: uint16(res.Forward), Back: uint16(res.Back)}
	q.answerLed(wire.AppendResolveReply(q.head[:0], &rep), err)
}

// order gives a session the exclusive turn to write the stripe. It answers with a tag that the session's next write
// must exceed.
func (s *Server) order(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader|liveSession)
	if !ok {
		return
	}
	key := peer.StripeOf(r.Key)
	if !q.t.giveTurn(key, q.c.Session, time.Now()) {
		q.reply(wire.StatusUnavailable, nil)
		return
	}
	j := s.healer.Job(sl.Slot, key)
	rep := wire.OrderReply{Highest: peer.MaxTag(r.Tag, j.Highest(ctx)), Millis: uint32(stripe.TurnTime.Milliseconds())}
	q.reply(wire.StatusOK, wire.AppendOrderReply(q.head[:0], &rep))
}

func (s *Server) gather(ctx context.Context, q *request) {
	r, segs, err := wire.DecodeGather(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader|liveSession|takesWrites)
	if !ok {
		return
	}
	if r.Tag.Session != r.Session && !q.Peer().Role.IsMember() { // the leader writes the part under the session of its tag
		q.fail(wire.StatusPermission, fmt.Errorf("session %d sends a part with the tag %v of another one", r.Session, r.Tag))
		return
	}
	var hdr []byte
	switch part, whole := s.leader.Part(r.Tag); {
	case whole && q.PayloadLen() > 0:
		err = s.takePart(ctx, q, part)
	case whole:
		hdr, err = part.Result(ctx, q.head[:0])
	case q.PayloadLen() > 0:
		err = leader.ErrNotGathered
	default:
		err = s.leader.Announce(ctx, q.t.janitor, s.healer.Job(sl.Slot, peer.StripeOf(r.Key)), r.Tag, segs)
	}
	if errors.Is(err, leader.ErrOverlaid) {
		q.reply(wire.StatusWouldBlock, nil)
		return
	}
	q.answerLed(hdr, err)
}

// takePart pulls the next bytes of a part into the stripe's memory.
func (s *Server) takePart(ctx context.Context, q *request, part leader.Part) error {
	buf, err := q.buffer(q.PayloadLen())
	if err != nil {
		return err
	}
	defer buf.Release()
	if err := q.Pull(ctx, buf, 0, q.PayloadLen()); err != nil {
		return err
	}
	q.bytes += q.PayloadLen()
	return part.Take(buf.Bytes()[:q.PayloadLen()])
}

// repack copies the live bytes of a pack into a new one, for the metadata leader.
func (s *Server) repack(ctx context.Context, q *request) {
	r, err := wire.DecodeRepack(q.Header())
	if sl, ok := s.admit(ctx, q, err, toLeader); ok {
		q.answerLed(nil, s.leader.Repack(ctx, &q.t.chores, s.healer.Job(sl.Slot, peer.StripeOf(r.Key)), &r))
	}
}

// free frees unreferenced stripes of a sealed object, at the request of the metadata leader.
func (s *Server) free(ctx context.Context, q *request) {
	r, err := wire.DecodeFree(q.Header())
	if sl, ok := s.admit(ctx, q, err, toLeader); ok {
		q.answerLed(nil, s.leader.Free(ctx, &q.t.chores, s.healer.Job(sl.Slot, peer.StripeOf(r.Key)), &r))
	}
}
