package fsck

import (
	"context"
	"math"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// The metadata service keeps the alarm about damaged files (raftmeta/state/damage.go). The check tells it what it has
// found, and lists what only the service knows: doubtful bytes, and those that others could not read.

// verdictsAtOnce is how many files one command names.
const verdictsAtOnce = 256

func (c *checker) shareDamage(ctx context.Context) error {
	if !c.newest().Has(placement.Version9) {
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

// wasChecked reports whether the check would have found the lost stripes of a file. It passes over one that changes,
// and over the vanished stripes of one with extents.
func (c *checker) wasChecked(ctx context.Context, id rfs.InodeID) bool {
	x := c.names.find(id)
	a, err := c.cfg.Meta.GetattrLazy(ctx, id)
	return err == nil && x != nil && a.Change == x.change && !a.Writers && a.Shared.Bytes == 0 && len(a.Trims) == 0
}
