package server

import (
	"bytes"
	"context"

	"rfs"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// extent returns the file offset behind the inode's last byte on this target or, with FlagMissing, on the data members of a stripe that lack their shards.
func (s *Server) extent(ctx context.Context, q *request) {
	e, err := wire.DecodeExtent(q.Header())
	layout := rfs.Layout{Pool: e.Pool, K: e.K, M: e.M, Unit: e.Unit, Cell: e.Cell}
	if e.Flags&wire.FlagMissing != 0 && err == nil {
		s.missingExtent(ctx, q, e.Key, layout)
		return
	}
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	end, err := q.t.store.Extent(e.Key.Inode, layout)
	if err != nil {
		q.failStore(err)
		return
	}
	q.reply(wire.StatusOK, wire.AppendExtentReply(q.head[:0], end))
}

func (s *Server) missingExtent(ctx context.Context, q *request, key rfs.ShardKey, layout rfs.Layout) {
	sl, ok := s.admit(ctx, q, nil, toLeader)
	if !ok {
		return
	}
	end, err := s.newStripeLeader(sl.m, sl.pool, sl.Slot, stripeOf(key)).newFolding(q.t).missingEnd(ctx, layout)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	q.reply(wire.StatusOK, wire.AppendExtentReply(q.head[:0], end))
}

// missingEnd settles the stripe, rebuilds the data shards of its base that no member has, and returns the file offset behind their last
// byte that is not zero, or 0. The leader's own extent counts the bytes of overlays.
func (f *folding) missingEnd(ctx context.Context, layout rfs.Layout) (end int64, err error) {
	unlock, err := f.s.leaderLocks.lock(ctx, f.Stripe)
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
	for i, m := range f.view.Members {
		if b := stripe.Base(f.held[i]); b != nil && b.ID == base.ID {
			src[m.Pos] = i
		}
	}
	done, err := f.startHeavy(ctx)
	if err != nil {
		return 0, err
	}
	defer done()
	buf, err := f.s.opts.Background.Get(ctx, int(base.Length))
	if err != nil {
		return 0, err
	}
	defer buf.Release()
	b := buf.Bytes()[:base.Length]
	for pos := range uint8(f.view.K) {
		if _, has := src[pos]; has || !base.W.Has(pos) {
			continue
		}
		if err := f.reconstruct(ctx, base.Tag, base.W, src, pos, b); err != nil {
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
