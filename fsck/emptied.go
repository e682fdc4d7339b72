package fsck

import (
	"context"
	"slices"

	"rfs"
	"rfs/internal/parity"
	"rfs/placement"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A repair of release 0.3 could replace a shard by an empty one of the same version. The targets' lists show which
// shards may have been emptied. Holes look the same there, so the slot's leader checks the parity of these stripes.

// mayBeEmptied returns the tag of a stripe's base if one of its shards may have been emptied, and otherwise the zero
// tag. It skips slots whose members are not all in sync.
func mayBeEmptied(pool *placement.Pool, h *server.Holding) rfs.Tag {
	members := h.View.Members
	if len(members) != pool.Scheme.Width() || slices.ContainsFunc(members, func(m stripe.Member) bool { return !m.Readable }) {
		return rfs.Tag{}
	}
	base, parts := stripe.Base(h.Held[h.View.K]), parity.NewParts(pool.Layout(0))
	for i, m := range members {
		if b := stripe.Base(h.Held[i]); base != nil && b != nil && b.ID == base.ID && b.W.Has(m.Pos) {
			parts.Add(m.Pos, b.Length)
		}
	}
	if len(parts.Suspects()) == 0 {
		return rfs.Tag{}
	}
	return base.Tag
}

// judgeEmptied reports the emptied shards of a stripe, and has them rebuilt if the check repairs.
func (c *checker) judgeEmptied(ctx context.Context, s *suspect, m *placement.Map, h *server.Holding) error {
	pool, sl := s.ref.find(m)
	tag := mayBeEmptied(pool, h)
	if !s.emptied || tag.IsZero() {
		return nil
	}
	q := wire.TagRequest{Tag: tag, Common: wire.Common{
		Target: sl.Members[pool.Scheme.K], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Flags: parity.FlagStripe,
		Key: rfs.ShardKey{Inode: s.Inode, Stripe: s.Stripe.Stripe, Shard: pool.Scheme.K},
	}}
	if c.cfg.Repair {
		q.Flags |= parity.FlagReplace
	}
	reply, _, err := c.ask(m, repairTime)(ctx, q.Target, wire.OpScrub, wire.AppendTagRequest(nil, &q), nil)
	if err != nil || len(reply) == 0 {
		return err
	}
	f := Finding{Kind: Degraded, Stripes: 1, Repaired: c.cfg.Repair}
	if reply[0] != 0 {
		f.Kind, f.Repaired = Lost, false
	}
	for pos, id := range sl.Members {
		if slices.Contains(reply[1:], uint8(pos)) {
			f.Targets = append(f.Targets, id)
		}
	}
	s.emptied = false // a retry must not count the stripe again
	c.found(f, s.Inode, s.bytes(pool))
	return nil
}
