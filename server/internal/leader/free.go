package leader

import (
	"context"
	"fmt"
	"slices"

	"rfs"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// Free frees stripes of a sealed object in the job's slot, at the request of the metadata leader. It punches a hole
// as a client would: it writes an empty Full version, or zeros up to the stripe's end, which the next fold cuts off.
// Members that are down therefore catch up as after any write. Stripes that do not exist or are already freed are
// skipped.
func (ld *Leader) Free(ctx context.Context, t *chore.Target, j heal.Job, r *wire.Free) error {
	size := uint64(j.Slot.Pool.Layout(0).StripeSize())
	first := rfs.ShardKey{Inode: j.Inode, Stripe: uint32(r.From / size)}
	var stripes []uint32
	for sh, err := range t.Store.ScanInode(j.Slot.Pool.ID, j.Slot.ID, first) {
		if err != nil {
			return err
		}
		if uint64(sh.Key.Stripe) >= r.To/size {
			break
		}
		stripes = append(stripes, sh.Key.Stripe)
	}
	for _, j.Stripe.Stripe = range stripes {
		start := uint64(j.Stripe.Stripe) * size
		if err := ld.newFolding(t, j).shorten(ctx, int64(max(r.From, start)-start)); err != nil {
			return fmt.Errorf("free stripe %d of %v: %w", j.Stripe.Stripe, j.Inode, err)
		}
	}
	return nil
}

// shorten drops all but the first keep bytes of the stripe, if that frees space.
func (f *folding) shorten(ctx context.Context, keep int64) error {
	unlock, err := f.locks.Lock(ctx, f.Stripe)
	if err != nil {
		return err
	}
	defer unlock()
	l := f.Slot.Pool.Layout(0)
	vs, err := peer.Stored(f.t.Store, f.key)
	if err != nil || blocksOf(longestShard(vs, f.View.K)) <= blocksOf(l.ShardLen(0, keep)) {
		return err
	}
	if !f.Slot.CanWrite() {
		return fmt.Errorf("too few targets are up: %w", rfs.ErrUnavailable)
	}
	if vs, err = f.settleAll(ctx); err != nil {
		return err
	}
	clock := stripe.Highest(vs).HLC + 1
	tag := rfs.Tag{HLC: clock, Seq: uint32(clock) ^ uint32(keep)} // a member that is down may have an attempt that kept more
	v, zeros := stripe.Version{ID: stripe.ID{Tag: tag, Kind: wire.Full}}, []wire.Segment{}
	for i := range uint8(l.Width()) {
		if v.W.Add(i); keep > 0 && i < l.K {
			off := l.ShardLen(i, keep)
			v.Kind, zeros = wire.Partial, append(zeros, wire.Segment{Shard: i, Zero: true, Off: off, Len: l.Unit - off})
		}
	}
	if err := f.eachMember(func(i int) error {
		own := zeros
		if pos := int(f.View.Members[i].Pos); pos < len(zeros) {
			own = zeros[pos : pos+1]
		}
		return f.SendVersion(ctx, stripe.Action{Member: i, ID: v.ID, Version: v}, 0, nil, own, nil)
	}); err != nil {
		return err
	}
	f.id = v.ID
	return f.tellAll(ctx, wire.OpCommit)
}

// longestShard returns an upper bound for the length of the data shards, given the versions on a parity target. A
// version that may still be dropped never lowers the bound.
func longestShard(vs []stripe.Version, k int) uint32 {
	lengths := make([]uint32, k)
	for _, v := range vs {
		was := slices.Clone(lengths)
		followSegments(lengths, v.Segments)
		for i := range lengths {
			if v.Kind == wire.Full {
				lengths[i] = v.Length
			}
			if v.State != wire.Complete {
				lengths[i] = max(lengths[i], was[i])
			}
		}
	}
	return slices.Max(lengths)
}
