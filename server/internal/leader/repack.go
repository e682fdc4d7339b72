package leader

import (
	"context"
	"fmt"

	"rfs"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// Repack copies the live bytes of some packs into a new pack on the same targets, at the request of the metadata leader.
//
//	settle each pack             it is complete on all members
//	read its k data shards       as for a fold
//	put the parts together
//	encode
//	PREPARE to all               as complete, since no name points to the new pack before the answer
//	SYNC all                     the old pack may go after the answer
//
// If the reply does not reach the metadata leader, the new pack is deleted.
func (ld *Leader) Repack(ctx context.Context, t *chore.Target, j heal.Job, r *wire.Repack) error {
	j.InBackground(t.ID)
	if err := ld.repack(ctx, t, j, r); err != nil {
		ld.Counts.RepackErrors.Add(1)
		return err
	}
	ld.Counts.Repacks.Add(1)
	return nil
}

func (ld *Leader) repack(ctx context.Context, t *chore.Target, j heal.Job, r *wire.Repack) (err error) {
	var live []byte
	for at := 0; ; {
		end := len(r.Parts)
		if len(r.From) > 0 {
			for j.Inode, end = r.From[at], at+1; end < len(r.From) && r.From[end] == j.Inode; {
				end++
			}
		}
		f := ld.newFolding(t, j)
		if live, err = f.appendParts(ctx, live, r.Parts[at:end]); err != nil {
			return err
		}
		if int64(len(live)) > j.Slot.Pool.Layout(0).StripeSize() {
			return fmt.Errorf("pack %v: the parts exceed a stripe: %w", r.Next, rfs.ErrInvalid)
		}
		if at = end; at == len(r.Parts) {
			return f.writePack(ctx, r.Next, live)
		}
	}
}

// appendParts appends some parts of the pack to live.
func (f *folding) appendParts(ctx context.Context, live []byte, parts []wire.PackPart) ([]byte, error) {
	// A reader may preempt the repack, which is then tried again later.
	ctx, unlock, err := f.locks.LockUntilWanted(ctx, f.Stripe, true)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if err := f.openPack(ctx, parts); err != nil {
		return nil, err
	}
	done, err := f.StartHeavy(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	defer f.free()
	if err := f.read(ctx); err != nil {
		return nil, err
	}
	l := f.Slot.Pool.Layout(0)
	for _, p := range parts {
		for from, end := int64(p.Off), int64(p.Off)+int64(p.Len); from < end; {
			shard, at, n := l.Locate(from)
			n = min(n, uint32(end-from))
			live, from = append(live, f.shards[shard].Bytes()[at:at+n]...), from+int64(n)
		}
	}
	return live, nil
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

// writePack makes a new pack durable, under the tag of the pack that f has read.
func (f *folding) writePack(ctx context.Context, pack rfs.InodeID, live []byte) error {
	done, err := f.StartHeavy(ctx)
	if err != nil {
		return err
	}
	defer done()
	defer f.free()
	l, size := f.Slot.Pool.Layout(0), int64(len(live))
	f.Inode, f.shards = pack, make([]transport.Buf, len(f.length))
	for i := range f.shards {
		if f.length[i] = l.ShardLen(uint8(i), size); f.length[i] == 0 {
			continue
		}
		if f.shards[i], err = f.host.Memory.Get(ctx, int(f.length[i])); err != nil {
			return err
		}
	}
	for to := int64(0); to < size; {
		shard, at, n := l.Locate(to)
		to += int64(copy(f.shards[shard].Bytes()[at:], live[to:min(to+int64(n), size)]))
	}
	if err := f.encode(); err != nil {
		return err
	}
	if err := f.eachMember(func(i int) error { return f.store(ctx, i) }); err != nil {
		return err
	}
	return f.flushAll(ctx)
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
