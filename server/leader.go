package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs"
	"rfs/internal/hlc"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// minResolveAge is the age at which a version that is not known complete is resolved for a reader.
const minResolveAge = 10 * time.Millisecond

// yieldTime is how long background work on a stripe leaves the stripe to others that want it.
const yieldTime = 10 * time.Millisecond

// queryRoom is the memory lent at first for the answer to a QUERY, in bytes: enough for some 800 overlays.
const queryRoom = 64 << 10

// A stripeLeader carries out the leader's work on one stripe, under one map.
type stripeLeader struct {
	s *Server
	stripe.Stripe
	m    *placement.Map
	pool *placement.Pool
	slot *placement.Slot
	view stripe.View
	ids  []rfs.TargetID     // of view.Members
	held [][]stripe.Version // by each member, when the stripe was settled
	// trimmed is the tag below which versions were dead then, because of a TRIM.
	trimmed rfs.Tag
	// background is FlagBackground if no client waits for the work, and copies then has the tokens for repairs.
	background uint8
	copies     chan struct{}
	// replace makes repairs replace shards whose bytes have the right checksums.
	replace bool
}

func (s *Server) newStripeLeader(m *placement.Map, pool *placement.Pool, slot *placement.Slot, x stripe.Stripe) *stripeLeader {
	l := &stripeLeader{s: s, Stripe: x, m: m, pool: pool, slot: slot}
	l.view, l.ids = viewOf(m, pool, slot)
	return l
}

// viewOf returns the members that take part in the writes of a slot. A member that is
// down and draining counts as given up.
func viewOf(m *placement.Map, pool *placement.Pool, slot *placement.Slot) (v stripe.View, ids []rfs.TargetID) {
	v.K, v.M = int(pool.Scheme.K), int(pool.Scheme.M)
	for i, id := range slot.Members {
		switch t := m.Target(id); {
		case m.IsUp(id):
			v.Members = append(v.Members, stripe.Member{Pos: uint8(i), Readable: m.Readable(slot, i), Whole: m.Whole(slot, i)})
			ids = append(ids, id)
		case t != nil && !t.Draining:
			v.Absent.Add(uint8(i))
		}
		if in := slot.IncomingAt(i); !in.IsZero() && m.IsUp(in) {
			v.Members = append(v.Members, stripe.Member{Pos: uint8(i)})
			ids = append(ids, in)
		}
	}
	return v, ids
}

// leaderOf returns the position that resolves the slot's stripes, or -1. It is the slot's
// leader, or, if no member is readable, the first live member from the parity positions on.
func leaderOf(m *placement.Map, pool *placement.Pool, slot *placement.Slot) int {
	if i := m.Leader(pool, slot); i >= 0 {
		return i
	}
	for j := range slot.Members {
		i := (int(pool.Scheme.K) + j) % len(slot.Members)
		if m.IsUp(slot.Members[i]) {
			return i
		}
	}
	return -1
}

// resolve settles a stripe's versions for a reader, or for a target that is being synced.
func (s *Server) resolve(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader)
	if !ok {
		return
	}
	l := s.newStripeLeader(sl.m, sl.pool, sl.Slot, stripeOf(r.Key))
	if r.Flags&wire.FlagSync != 0 {
		l.view.Sync = true
		l.inBackground(q.t)
	}
	// The write that a reader met may still be under way. Resolving makes members promise to
	// refuse its tag, so that the client must send the rest again. So a young write gets some time.
	if young := minResolveAge - time.Since(hlc.Time(r.Tag.HLC)); r.Session != 0 && young > 0 {
		wait(ctx, min(young, minResolveAge), nil)
	}
	res, err := l.resolve(ctx, r.Tag)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	rep := wire.ResolveReply{Newest: res.Newest, Forward: uint16(res.Forward), Back: uint16(res.Back)}
	q.reply(wire.StatusOK, wire.AppendResolveReply(q.head[:0], &rep))
}

// unresolvedError returns the reason why a stripe could not be settled.
func (l *stripeLeader) unresolvedError(stuck stripe.ID) error {
	if (stuck == stripe.ID{}) {
		return fmt.Errorf("a target of the stripe does not answer, or too few are up again: %w", rfs.ErrUnavailable)
	}
	var has []string
	for i, m := range l.view.Members {
		for _, v := range l.held[i] {
			if v.ID == stuck {
				has = append(has, fmt.Sprintf("%d (%v)", m.Pos, v.State))
			}
		}
	}
	return fmt.Errorf("version %v is on positions %s: it can neither be completed nor dropped with the targets that are up: %w", stuck.Tag, strings.Join(has, ", "), rfs.ErrUnavailable)
}

// resolve runs a Resolver. It locks the stripe against the other work of leaders on this server. Background work
// lets other work on the stripe go first, and then begins again.
func (l *stripeLeader) resolve(ctx context.Context, floor rfs.Tag) (stripe.Result, error) {
	for {
		turn, unlock, err := l.s.leaderLocks.lockUntilWanted(ctx, l.Stripe, l.background != 0)
		if err != nil {
			return stripe.Result{}, err
		}
		res, err := l.resolveLocked(turn, floor)
		wanted := turn.Err() != nil && ctx.Err() == nil
		unlock()
		if err == nil || !wanted {
			return res, err
		}
		wait(ctx, yieldTime, nil)
	}
}

// resolveLocked runs a Resolver, and each of its actions on a goroutine of its own.
func (l *stripeLeader) resolveLocked(ctx context.Context, floor rfs.Tag) (stripe.Result, error) {
	r, todo := stripe.NewResolver(&l.view, floor)
	events := make(chan stripe.Event)
	for {
		for _, a := range todo {
			if a.Do == stripe.Answer {
				l.held, l.trimmed = r.Held(), r.Trimmed()
				l.s.counts.resolved(a.Result)
				if a.Result.Lost > 0 {
					l.s.log.Error("complete versions are lost, because too few targets still have them: the versions below them are visible again", "inode", l.Inode, "stripe", l.Stripe.Stripe, "versions", a.Result.Lost)
				}
				if !a.Result.Settled {
					err := l.unresolvedError(a.Result.Stuck)
					if a.Result.Stuck != (stripe.ID{}) && l.wasDeleted() {
						err = errors.Join(err, l.delete(ctx))
					}
					return a.Result, err
				}
				return a.Result, nil
			}
			go func() { events <- l.do(ctx, r, a) }()
		}
		todo = r.Step(<-events)
	}
}

func (l *stripeLeader) do(ctx context.Context, r *stripe.Resolver, a stripe.Action) stripe.Event {
	e := stripe.Event{Do: a.Do, Member: a.Member}
	var err error
	switch a.Do {
	case stripe.Query:
		e.Held, e.Trimmed, err = l.query(ctx, a.Member, a.Floor)
	case stripe.Drop:
		_, err = l.sendCommitOrAbort(ctx, a.Member, wire.OpAbort, a.ID)
	case stripe.Commit:
		e.Missing, err = l.sendCommitOrAbort(ctx, a.Member, wire.OpCommit, a.ID)
	case stripe.Repair:
		if err = l.repair(ctx, a, r.Held()); errors.Is(err, rfs.ErrStale) {
			err = errors.Join(err, l.delete(ctx))
		}
	}
	if e.OK = err == nil; err != nil {
		l.s.log.Debug("stripe not settled", "inode", l.Inode, "stripe", l.Stripe.Stripe, "do", a.Do, "position", l.view.Members[a.Member].Pos, "err", err)
		l.s.refreshIfStale(err, l.m)
	}
	return e
}

// delete makes all members delete a file again that one of them knows to be deleted. The others
// missed the DELETE, or a client that counted as dead wrote to them after it.
func (l *stripeLeader) delete(ctx context.Context) (err error) {
	for i := range l.ids {
		c := l.common(i)
		_, e := l.call(ctx, i, wire.OpDelete, wire.AppendCommon(nil, &c), nil, nil)
		err = errors.Join(err, e)
	}
	return err
}

// wasDeleted reports whether a target of this server knows that the file was deleted. Then
// the stuck version is a leftover on a member that missed the DELETE.
func (l *stripeLeader) wasDeleted() bool {
	return slices.ContainsFunc(l.ids, func(id rfs.TargetID) bool {
		t := l.s.targets[id]
		return t != nil && t.wasDeleted(l.Inode)
	})
}

// refreshIfStale fetches the map if err says that a peer has a newer one.
func (s *Server) refreshIfStale(err error, m *placement.Map) {
	if errors.Is(err, rfs.ErrStaleEpoch) {
		s.refreshMap(s.ctx, m.Epoch+1)
	}
}

// common returns the common part of a request to a member.
func (l *stripeLeader) common(member int) wire.Common {
	return wire.Common{
		Target: l.ids[member], Pool: l.pool.ID, Slot: l.slot.ID, Epoch: l.slot.Epoch,
		Key: rfs.ShardKey{Inode: l.Inode, Stripe: l.Stripe.Stripe, Shard: l.view.Members[member].Pos},
	}
}

func (l *stripeLeader) call(ctx context.Context, member int, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return l.s.call(ctx, l.m, l.ids[member], op, hdr, src, dst)
}

func (l *stripeLeader) query(ctx context.Context, member int, floor rfs.Tag) (vs []stripe.Version, trimmed rfs.Tag, err error) {
	hdr := wire.AppendTagRequest(nil, &wire.TagRequest{Common: l.common(member), Tag: floor})
	err = l.s.callForList(ctx, l.m, l.ids[member], wire.OpQuery, hdr, queryRoom, func(header, list []byte) error {
		qr, err := wire.DecodeQueryReply(header)
		if err != nil {
			return err
		}
		trimmed = qr.Trimmed
		vs, _, err = decodeVersions(list, int(qr.Count))
		return err
	})
	return vs, trimmed, err
}

// decodeVersions decodes n versions, which share no memory with b, and returns the rest of b.
func decodeVersions(b []byte, n int) (vs []stripe.Version, rest []byte, err error) {
	for range n {
		var v wire.Version
		if v, b, err = wire.DecodeVersion(b); err != nil {
			return nil, nil, err
		}
		x := stripe.Version{ID: stripe.ID{Tag: v.Tag, Kind: v.Kind}, State: v.State, W: v.W, Length: v.Length, Fold: v.Fold}
		for i := range v.Segments.Len() {
			x.Segments = append(x.Segments, v.Segments.At(i))
		}
		vs = append(vs, x)
	}
	return vs, b, nil
}

// sendCommitOrAbort sends COMMIT or ABORT of one version to a member. missing reports whether
// the member did not hold the version.
func (l *stripeLeader) sendCommitOrAbort(ctx context.Context, member int, op wire.Op, id stripe.ID) (missing bool, err error) {
	c := l.common(member)
	hdr := wire.AppendCommit(nil, &c, []wire.CommitEntry{{Key: c.Key, Kind: id.Kind, Tag: id.Tag}})
	rep, err := l.call(ctx, member, op, hdr, nil, nil)
	if err != nil {
		return false, err
	}
	gone, err := wire.DecodeCommitReply(rep.Header, nil)
	return len(gone) > 0, err
}

// order gives a session a turn to write the stripe, and returns the tag that its next one must be above.
func (s *Server) order(ctx context.Context, q *request) {
	r, err := wire.DecodeTagRequest(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader|liveSession)
	if !ok {
		return
	}
	key := stripeOf(r.Key)
	if !q.t.giveTurn(key, q.c.Session, time.Now()) {
		q.reply(wire.StatusUnavailable, nil)
		return
	}
	l := s.newStripeLeader(sl.m, sl.pool, sl.Slot, key)
	rep := wire.OrderReply{Highest: maxTag(r.Tag, l.highest(ctx)), Millis: uint32(stripe.TurnTime.Milliseconds())}
	q.reply(wire.StatusOK, wire.AppendOrderReply(q.head[:0], &rep))
}

// highest returns the highest tag that the members hold or promised, of those that answer.
func (l *stripeLeader) highest(ctx context.Context) (t rfs.Tag) {
	var wg sync.WaitGroup
	var mu sync.Mutex
	for i := range l.ids {
		wg.Go(func() {
			hdr := wire.AppendTagRequest(nil, &wire.TagRequest{Common: l.common(i)})
			_ = l.s.callForList(ctx, l.m, l.ids[i], wire.OpQuery, hdr, queryRoom, func(header, _ []byte) error {
				qr, err := wire.DecodeQueryReply(header)
				if err == nil {
					mu.Lock()
					t = maxTag(t, maxTag(qr.Highest, qr.Floor))
					mu.Unlock()
				}
				return err
			})
		})
	}
	wg.Wait()
	return t
}
