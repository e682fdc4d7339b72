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

// MissingEnd settles the stripe, rebuilds the data shards of its base that no member has, and returns the file offset behind their last
// byte that is not zero, or 0. The leader's own extent counts the bytes of overlays.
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

// clearPunched clears the bytes of a base's data shard that complete overlays among vs have made zeros, as truncations do.
func clearPunched(b []byte, pos uint8, base stripe.ID, vs []stripe.Version) {
	for _, v := range vs {
		for _, g := range v.Segments {
			if v.State == wire.Complete && base.Less(v.ID) && g.Zero && g.Shard == pos {
				clear(b[min(int(g.Off), len(b)):min(int(g.End()), len(b))])
			}
		}
	}
}
