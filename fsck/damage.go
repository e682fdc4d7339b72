package fsck

import (
	"context"
	"math"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/server"
	"rfs/server/stripe"
)

// The metadata service keeps the alarm about damaged files (raftmeta/state/internal/damage/damage.go). The check tells
// it what it has found, and lists what only the service knows: doubtful bytes, and those that others could not read.

// verdictsAtOnce is how many files one command names.
const verdictsAtOnce = 256

func (c *checker) shareDamage(ctx context.Context) error {
	if !c.newest().Has(withDamageRecords) {
		return nil
	}
	var found, mended []*metapb.Damage
	isFound, isRestored := map[rfs.InodeID]bool{}, map[rfs.InodeID]bool{}
	causes := map[Kind]metapb.Damage_Cause{Lost: metapb.Damage_CHECKED, NoData: metapb.Damage_ABSENT}
	for _, f := range c.report.all {
		if f.Kind == Quarantined && f.Repaired {
			isRestored[f.Inode] = true
		}
		if cause, ok := causes[f.Kind]; ok && !f.Repaired {
			x := &metapb.Damage{Inode: uint64(f.Inode), Cause: cause, From: f.Offset, To: math.MaxInt64}
			found, isFound[f.Inode] = append(found, x), true
		}
	}
	complete := len(c.unchecked) == 0 && c.report.more == 0 && c.before.Next == 0
	err := c.group.ListDamage(ctx, func(x *metapb.Damage) {
		f := &Finding{Kind: Unreadable, Inode: rfs.InodeID(x.GetInode()), Offset: x.GetFrom()}
		switch {
		case x.GetCause() == metapb.Damage_DOUBTFUL:
			f.Kind = Doubtful
		case isFound[f.Inode]:
			return
		case x.GetCause() == metapb.Damage_CHECKED && complete && c.wasChecked(ctx, f.Inode),
			x.GetCause() == metapb.Damage_ABSENT && isRestored[f.Inode] && complete && c.wasChecked(ctx, f.Inode):
			mended = append(mended, x)
			return
		case x.GetCause() == metapb.Damage_UNSYNCED: // such a file may only be shorter
			return
		}
		if !x.GetAccepted() {
			c.report.add(f)
		}
	})
	if err != nil {
		return err
	}
	for some := range slices.Chunk(found, verdictsAtOnce) {
		if err := c.group.JudgeDamage(ctx, &metapb.JudgeDamage{Found: some}); err != nil {
			return err
		}
	}
	for some := range slices.Chunk(mended, verdictsAtOnce) {
		if err := c.group.JudgeDamage(ctx, &metapb.JudgeDamage{Mended: some}); err != nil {
			return err
		}
	}
	return nil
}

// wasChecked reports whether a file without findings is whole. The check passes over one that changes. Nor does it
// count all stripes of a file with extents or in a snapshot, so these are asked for here.
func (c *checker) wasChecked(ctx context.Context, id rfs.InodeID) bool {
	x := c.names.find(id)
	switch a, err := c.cfg.Meta.GetattrLazy(ctx, id); {
	case err != nil:
		return false
	case attr.IsSnapshot(id):
		return c.hasAllStripes(ctx, &a, attr.Extent{}) // all its bytes are in extents
	case x == nil || a.Change != x.change || a.Writers || len(a.Trims) > 0:
		return false
	default:
		return a.Shared.Bytes == 0 || c.hasAllStripes(ctx, &a, ownBytes(&a))
	}
}

func (c *checker) hasAllStripes(ctx context.Context, a *attr.Attr, own attr.Extent) bool {
	return c.allParts(ctx, a, own, func(x attr.Extent) bool { return c.hasStripes(ctx, a.Layout, x) })
}

// hasStripes reports whether each stripe of an extent has enough shards, or the extent may have holes.
func (c *checker) hasStripes(ctx context.Context, l rfs.Layout, x attr.Extent) bool {
	if !x.Whole {
		return true
	}
	for number := range x.Stripes(l) {
		m := c.newest()
		pool, sl, err := m.Slot(x.Layout(l), number)
		if err != nil {
			return false
		}
		h, err := server.AskStripe(ctx, c.ask(m, answerTime), m, pool, sl, stripe.Stripe{Inode: x.Object, Stripe: number})
		if err != nil || len(slices.Concat(h.Held...)) == 0 {
			return false
		}
		if _, stuck := damageOf(h); stuck != (stripe.ID{}) {
			return false
		}
	}
	return true
}
