package fsck

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
)

// A stripe that no target has appears in no list. But a file's attributes say up to where it has no holes
// (attr.Filled). So the check counts the stripes that it sees there, and asks for each one if some are missing.

// filledStripes returns how many leading stripes of a file's own object the targets must have.
func filledStripes(a *attr.Attr) uint32 {
	end := a.Filled.Sure()
	if a.Type() != attr.TypeFile || end <= 0 || a.Layout.K == 0 || a.Place.Pack != 0 || a.Shared.Bytes != 0 || len(a.Trims) > 0 {
		return 0
	}
	return uint32((end-1)/a.Layout.StripeSize() + 1)
}

// see notes that a target has a stripe of the file.
func (n *inode) see(stripe uint32) {
	if n.set(isSeen); stripe < n.filled {
		atomic.AddUint32(&n.seen, 1)
	}
}

// findVanished reports the stripes of a file that no target has, unless the file is being changed.
func (c *checker) findVanished(ctx context.Context, x *inode) {
	unchanged := func() (attr.Attr, bool) {
		a, err := c.cfg.Meta.GetattrLazy(ctx, x.id)
		return a, err == nil && a.Change == x.change && !a.Writers && filledStripes(&a) == x.filled
	}
	a, ok := unchanged()
	f := &Finding{Kind: Lost, Inode: x.id}
	for i := uint32(0); ok && i < x.filled && f.Stripes < int(x.filled-x.seen) && ctx.Err() == nil; i++ {
		if !c.hasVanished(ctx, &a, i) {
			continue
		}
		if f.Stripes++; f.Stripes == 1 {
			f.Offset = int64(i) * a.Layout.StripeSize()
		}
	}
	if _, ok = unchanged(); ok && f.Stripes > 0 {
		c.report.add(f)
	}
}

// hasVanished reports whether all members of a stripe's slot say that they have no version of it.
func (c *checker) hasVanished(ctx context.Context, a *attr.Attr, number uint32) bool {
	for began := time.Now(); ctx.Err() == nil; {
		m := c.newest()
		pool, sl, err := m.Slot(a.Layout, number)
		if err != nil || c.isGivenUp(slotRef{pool.ID, sl.ID}) {
			return false
		}
		h, err := server.AskStripe(ctx, c.ask(m, answerTime), m, pool, sl, stripe.Stripe{Inode: a.Object(), Stripe: number})
		if !c.tryAgain(ctx, slotRef{pool.ID, sl.ID}, began, err) {
			return err == nil && h.View.Absent.IsEmpty() && len(slices.Concat(h.Held...)) == 0
		}
	}
	return false
}
