package fsck

import (
	"context"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// A slot that goes on without lost targets puts all its bytes in doubt. The layouts say which files that hits.

// CostOfLoss returns the files that would be Doubtful if a target were declared lost. It reads only the metadata, and
// ignores cfg.Repair and cfg.State.
func CostOfLoss(ctx context.Context, cfg Config, target rfs.TargetID) (*Result, error) {
	cfg.Repair, cfg.State, cfg.giveUp = false, "", target
	r, err := Run(ctx, cfg)
	if err == nil {
		r.Findings = slices.DeleteFunc(r.Findings, func(f Finding) bool { return f.Kind != Doubtful })
	}
	return r, err
}

// forfeited is a set of slots, by pool.
type forfeited map[*placement.Pool]map[rfs.SlotID]bool

// forfeitedIn returns the slots that may be forfeited without a target.
func forfeitedIn(m *placement.Map, giveUp rfs.TargetID) forfeited {
	all := forfeited{}
	for i := range m.Pools {
		p, slots := &m.Pools[i], map[rfs.SlotID]bool{}
		for j := range p.Slots {
			if s := &p.Slots[j]; m.Needs(p, s, giveUp) {
				slots[s.ID], all[p] = true, slots
			}
		}
	}
	return all
}

// first returns the offset in the file of the extent's first byte in one of the slots, if it lies in the pool.
func (f forfeited) first(p *placement.Pool, x attr.Extent) (off int64, ok bool) {
	l := p.Layout(x.Start)
	start, _ := l.Stripe(x.At)
	for stripe, part := range x.Stripes(l) {
		if int(stripe-start) == len(p.Slots) { // the slots repeat
			break
		}
		if f[p][p.SlotOf(l, stripe)] {
			return part.Off, true
		}
	}
	return 0, false
}

// doubtInode reports a file whose own object or pack has bytes in one of the slots.
func (c *checker) doubtInode(n *state.Inode) {
	x := attr.Extent{Len: n.Size, Start: n.Layout.Start}
	if n.Place.Pack != 0 {
		x.Start, x.At = n.Place.Start, n.Place.Off
	} else if n.Type() != attr.TypeFile || !n.Written() {
		return
	}
	for p := range c.forfeited {
		if off, ok := c.forfeited.first(p, x); ok && p.ID == n.Layout.Pool {
			c.report.add(&Finding{Kind: Doubtful, Inode: n.Inode, Offset: off})
		}
	}
}

// doubtSharers does the same for clones and for the files of snapshots.
func (c *checker) doubtSharers(ctx context.Context) {
	for p := range c.forfeited {
		for i := range c.names.references.all {
			r := &c.names.references.all[i]
			if off, ok := c.forfeited.first(p, r.Extent); ok && r.File != 0 && !r.isOwner() && c.mayBeIn(ctx, p, r.File) {
				c.report.add(&Finding{Kind: Doubtful, Inode: r.File, Offset: off})
			}
		}
	}
}

// mayBeIn reports whether a file is not known to lie in another pool.
func (c *checker) mayBeIn(ctx context.Context, p *placement.Pool, file rfs.InodeID) bool {
	if len(c.newest().Pools) == 1 {
		return true
	}
	var a attr.Attr
	err := c.askBriefly(ctx, file, func(ctx context.Context) (err error) {
		a, err = c.cfg.Meta.GetattrLazy(ctx, file)
		return err
	})
	return err != nil || a.Layout.Pool == p.ID
}
