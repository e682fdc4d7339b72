package leader

import (
	"bytes"
	"context"

	"rfs"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// MissingEnd returns the file offset at which the stripe's missing data shards end, not counting trailing zeros, or 0
// if they are empty. It settles the stripe, and rebuilds the data shards of the base that no member has. Bytes in
// overlays are left out, because the leader's own extent covers them.
func (ld *Leader) MissingEnd(ctx context.Context, t *chore.Target, j heal.Job, layout rfs.Layout) (end int64, err error) {
	f := ld.newFolding(t, j)
	unlock, err := f.locks.Lock(ctx, f.Stripe)
	if err != nil {
		return 0, err
	}
	defer unlock()
	vs, err := f.settleAll(ctx)
	base := stripe.Base(vs)
	if err != nil || base == nil || base.Length == 0 {
		return 0, err
	}
	src := map[uint8]int{}
	for i, m := range f.View.Members {
		if b := stripe.Base(f.stored[i]); b != nil && b.ID == base.ID {
			src[m.Pos] = i
		}
	}
	done, err := f.StartHeavy(ctx)
	if err != nil {
		return 0, err
	}
	defer done()
	buf, err := f.host.Memory.Get(ctx, int(base.Length))
	if err != nil {
		return 0, err
	}
	defer buf.Release()
	b := buf.Bytes()[:base.Length]
	for pos := range uint8(f.View.K) {
		if _, has := src[pos]; has || !base.W.Has(pos) {
			continue
		}
		if err := f.Reconstruct(ctx, base.Tag, base.W, src, pos, b); err != nil {
			return 0, err
		}
		clearPunched(b, pos, base.ID, vs)
		if n := len(bytes.TrimRight(b, "\x00")); n > 0 {
			end = max(end, int64(f.key.Stripe)*layout.StripeSize()+layout.StripeOffset(pos, uint32(n-1))+1)
		}
	}
	return end, nil
}

// clearPunched zeroes the ranges of b, the base's data shard at pos, that later complete overlays have zeroed.
// Truncations write such overlays.
func clearPunched(b []byte, pos uint8, base stripe.ID, vs []stripe.Version) {
	for _, v := range vs {
		for _, g := range v.Segments {
			if v.State == wire.Complete && base.Less(v.ID) && g.Zero && g.Shard == pos {
				clear(b[min(int(g.Off), len(b)):min(int(g.End()), len(b))])
			}
		}
	}
}
