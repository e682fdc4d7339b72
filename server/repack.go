package server

import (
	"context"
	"fmt"

	"rfs"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// repack copies the parts of a pack that files still have into a new pack, for the metadata leader. Both packs are on the same targets.
//
//	settle the pack              it is complete on all members
//	read its k data shards       as for a fold
//	move the parts together      in the same memory: each moves towards the begin
//	encode
//	PREPARE to all               as complete, since no name points to the new pack before the answer
//	SYNC all                     the old pack may go after the answer
//
// A pack with the new number is deleted if the metadata leader does not hear the answer.
func (s *Server) repack(ctx context.Context, q *request) {
	r, err := wire.DecodeRepack(q.Header())
	sl, ok := s.admit(ctx, q, err, toLeader)
	if !ok {
		return
	}
	l := s.newStripeLeader(sl.m, sl.pool, sl.Slot, stripeOf(r.Key))
	l.inBackground(q.t)
	if err := l.repack(ctx, q.t, &r); err != nil {
		s.counts.repackErrors.Add(1)
		q.fail(wire.StatusUnavailable, err)
		return
	}
	s.counts.repacks.Add(1)
	q.reply(wire.StatusOK, nil)
}

func (l *stripeLeader) repack(ctx context.Context, t *target, r *wire.Repack) error {
	ctx, unlock, err := l.s.leaderLocks.lockUntilWanted(ctx, l.Stripe, true) // a reader need not wait: there will be another attempt
	if err != nil {
		return err
	}
	defer unlock()
	done, err := l.startHeavy(ctx)
	if err != nil {
		return err
	}
	defer done()
	f := l.newFolding(t)
	defer f.free()
	if err := f.openPack(ctx, r.Parts); err != nil {
		return err
	}
	if err := f.read(ctx); err != nil {
		return err
	}
	next := *l
	next.Inode = r.Next
	f.stripeLeader = &next
	f.join(r.Parts)
	if err := f.encode(); err != nil {
		return err
	}
	if err := f.eachMember(func(i int) error { return f.store(ctx, i) }); err != nil {
		return err
	}
	return f.eachMember(func(i int) error {
		_, err := f.s.callFor(ctx, backgroundTimeout, f.m, f.ids[i], wire.OpSync, wire.AppendCommon(nil, &wire.Common{Target: f.ids[i]}), nil, nil)
		return err
	})
}

// openPack settles the pack, and checks that all members have it.
func (f *folding) openPack(ctx context.Context, parts []wire.PackPart) error {
	if !f.m.CanWrite(f.pool, f.slot) || !f.allReadable() {
		return fmt.Errorf("pack %v: a target is away or behind: %w", f.Inode, rfs.ErrUnavailable)
	}
	vs, err := f.settleAll(ctx)
	if err != nil {
		return err
	}
	b := stripe.Base(vs)
	if b == nil {
		return fmt.Errorf("pack %v has no bytes: %w", f.Inode, rfs.ErrStale)
	}
	f.base = *b
	if err := f.setLengths(); err != nil {
		return err
	}
	l, end := f.pool.Layout(0), int64(0)
	for _, p := range parts {
		if int64(p.Off) < end || int64(p.Off)+int64(p.Len) > l.StripeSize() {
			return fmt.Errorf("pack %v: the part at %d is not behind the one before it, or ends outside of the stripe: %w", f.Inode, p.Off, rfs.ErrInvalid)
		}
		end = int64(p.Off) + int64(p.Len)
	}
	for i := range f.length { // a rebuilt shard lacks the zeros at its end
		f.length[i] = max(f.length[i], l.ShardLen(uint8(i), end))
	}
	return nil
}

// join moves the parts to the begin of the stripe, one after the other, and cuts off the rest.
func (f *folding) join(parts []wire.PackPart) {
	l, to := f.pool.Layout(0), int64(0)
	for _, p := range parts {
		for from, end := int64(p.Off), int64(p.Off)+int64(p.Len); from < end; {
			src, at, n := l.Locate(from)
			dst, off, room := l.Locate(to)
			n = min(n, room, uint32(end-from))
			copy(f.shards[dst].Bytes()[off:off+n], f.shards[src].Bytes()[at:at+n])
			from, to = from+int64(n), to+int64(n)
		}
	}
	for i := range f.shards {
		if f.length[i] = l.ShardLen(uint8(i), to); f.shards[i] != nil {
			f.shards[i] = part{f.shards[i], int(f.length[i])}
		}
	}
}

// store sends a member its shard of the new pack.
func (f *folding) store(ctx context.Context, member int) error {
	a := stripe.Action{Member: member, ID: f.base.ID, Version: stripe.Version{ID: f.base.ID, State: wire.Complete}}
	for i, n := range f.length {
		if n > 0 {
			a.Version.W.Add(uint8(i))
		}
	}
	key := f.common(member).Key
	n := int(f.length[key.Shard])
	if n == 0 {
		return nil
	}
	buf := f.shards[key.Shard]
	return f.sendVersion(ctx, a, n, buf, nil, blockCRCs(key, buf.Bytes()))
}
