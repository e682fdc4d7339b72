package leader

import (
	"context"
	"fmt"

	"rfs"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// Repack copies the live bytes of a pack into a new pack on the same targets, at the request of the metadata leader.
//
//	settle the pack              it is complete on all members
//	read its k data shards       as for a fold
//	move the parts together      in the same memory: each moves towards the start
//	encode
//	PREPARE to all               as complete, since no name points to the new pack before the answer
//	SYNC all                     the old pack may go after the answer
//
// If the reply does not reach the metadata leader, the new pack is deleted.
func (ld *Leader) Repack(ctx context.Context, t *chore.Target, j heal.Job, r *wire.Repack) error {
	j.InBackground(t.ID)
	if err := ld.newFolding(t, j).repack(ctx, r); err != nil {
		ld.Counts.RepackErrors.Add(1)
		return err
	}
	ld.Counts.Repacks.Add(1)
	return nil
}

func (f *folding) repack(ctx context.Context, r *wire.Repack) error {
	// A reader may preempt the repack, which is then tried again later.
	ctx, unlock, err := f.locks.LockUntilWanted(ctx, f.Stripe, true)
	if err != nil {
		return err
	}
	defer unlock()
	if err := f.openPack(ctx, r.Parts); err != nil {
		return err
	}
	done, err := f.StartHeavy(ctx)
	if err != nil {
		return err
	}
	defer done()
	defer f.free()
	if err := f.read(ctx); err != nil {
		return err
	}
	f.Inode = r.Next
	f.compact(r.Parts)
	if err := f.encode(); err != nil {
		return err
	}
	if err := f.eachMember(func(i int) error { return f.store(ctx, i) }); err != nil {
		return err
	}
	return f.flushAll(ctx)
}

// openPack settles the pack, and checks that all members have their shards of it.
func (f *folding) openPack(ctx context.Context, parts []wire.PackPart) error {
	if !f.Slot.CanWrite() || !f.AllReadable() {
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
	l, end := f.Slot.Pool.Layout(0), int64(0)
	for _, p := range parts {
		if int64(p.Off) < end || int64(p.Off)+int64(p.Len) > l.StripeSize() {
			return fmt.Errorf("pack %v: the part at %d is not behind the one before it, or ends outside of the stripe: %w", f.Inode, p.Off, rfs.ErrInvalid)
		}
		end = int64(p.Off) + int64(p.Len)
	}
	for i := range f.length { // a rebuilt shard lacks the zeros at its end
		f.length[i] = max(f.length[i], l.ShardLen(uint8(i), end))
	}
	return f.CheckEmpty(ctx, &f.base, f.stored)
}

// compact moves the parts to the start of the stripe, one after the other, and cuts off the rest.
func (f *folding) compact(parts []wire.PackPart) {
	l, to := f.Slot.Pool.Layout(0), int64(0)
	for _, p := range parts {
		for from, end := int64(p.Off), int64(p.Off)+int64(p.Len); from < end; {
			src, at, n := l.Locate(from)
			dst, off, avail := l.Locate(to)
			n = min(n, avail, uint32(end-from))
			copy(f.shards[dst].Bytes()[off:off+n], f.shards[src].Bytes()[at:at+n])
			from, to = from+int64(n), to+int64(n)
		}
	}
	for i := range f.shards {
		if f.length[i] = l.ShardLen(uint8(i), to); f.shards[i] != nil {
			f.shards[i] = peer.Prefix(f.shards[i], int(f.length[i]))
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
	key := f.Common(member).Key
	n := int(f.length[key.Shard])
	if n == 0 {
		return nil
	}
	buf := f.shards[key.Shard]
	return f.SendVersion(ctx, a, n, buf, nil, peer.BlockCRCs(key, buf.Bytes()))
}
