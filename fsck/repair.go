package fsck

import (
	"cmp"
	"context"
	"fmt"
	"path"
	"slices"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// repairInodes repairs the metadata; the data was already repaired during the check. A repair applies only if its
// inode is unchanged since the check. So wrong counts are repaired first, before other repairs change the
// directories. Orphaned data is deleted last.
func (c *checker) repairInodes(ctx context.Context) {
	for _, kinds := range [][]Kind{{WrongLinks, WrongEntries, WrongCount, WrongSize}, {NoName, NoInode, Unreachable}, {Orphan}} {
		counted := map[rfs.InodeID]error{}
		for _, f := range c.report.all {
			if f.Repaired || ctx.Err() != nil || !slices.Contains(kinds, f.Kind) {
				continue
			}
			err, done := counted[f.Inode]
			if !done {
				err = c.repairInode(ctx, f)
			}
			if f.Kind == WrongLinks || f.Kind == WrongEntries { // one repair corrects both
				counted[f.Inode] = err
			}
			if f.Repaired = err == nil; err != nil {
				f.Problem = err.Error()
			}
		}
	}
}

func (c *checker) repairInode(ctx context.Context, f *Finding) error {
	r := &metapb.Repair{Inode: uint64(f.Inode), Change: f.change}
	if x := c.names.find(f.Inode); x != nil {
		if f.Kind == NoInode || f.Kind == NoName && x.has(isTop) && x.names > 0 {
			return c.repairBorder(ctx, f)
		}
		r.Links, r.Entries = x.links(), int64(x.files)
	}
	switch f.Kind {
	case WrongSize:
		return c.growFile(ctx, f)
	case Orphan:
		return c.deleteShards(ctx, f)
	case WrongCount:
		r = &metapb.Repair{Inodes: f.Want - f.Have}
	case NoName, Unreachable:
		if r.Ghosts = f.Kind == Unreachable; r.Ghosts && !c.newest().Has(withTrashRepairs) {
			return fmt.Errorf("the repair needs cluster version %d (rfs cluster upgrade): %w", withTrashRepairs, rfs.ErrUnsupported)
		}
		dir, err := c.group.LostAndFound(ctx)
		if err != nil {
			return err
		}
		r.Dir, r.Name = uint64(dir), []byte("#"+f.Inode.String())
		if f.Path = path.Join("/lost+found", string(r.Name)); c.number != 0 {
			f.Path = path.Join("/lost+found", fmt.Sprint("group-", c.number), string(r.Name))
		}
	case NoInode:
		if f.Path == "" {
			return fmt.Errorf("the name is gone: %w", rfs.ErrNotFound)
		}
		r.Dir, r.Name = uint64(f.dir), []byte(path.Base(f.Path))
		left := c.names.missing[f.Inode]
		switch {
		case len(c.unchecked) > 0:
			return fmt.Errorf("targets that were not checked may have its data: start them: %w", rfs.ErrUnavailable)
		case left.shared:
			return fmt.Errorf("it shared data with clones or snapshots, and only its inode knew which: the data is kept: %w", rfs.ErrCorrupt)
		case left.layout.K == 0 && left.size > 0:
			return fmt.Errorf("targets have data of it, but not its beginning: the data is kept: %w", rfs.ErrCorrupt)
		case left.size > 0:
			r.Layout, r.Size = attr.ToPB(&attr.Attr{Layout: left.layout}).GetLayout(), left.size
		}
	}
	return c.group.Repair(ctx, r)
}

// deleteShards deletes an unreferenced object. This is safe because object numbers are never reused.
func (c *checker) deleteShards(ctx context.Context, f *Finding) error {
	if _, owned, err := c.askOwner(ctx, f.Inode); owned || err != nil {
		return fmt.Errorf("the file exists: its data is kept: %w", cmp.Or(err, rfs.ErrExist))
	}
	if c.names.lostSharer {
		return fmt.Errorf("it may belong to a name without an inode: the data is kept: %w", rfs.ErrCorrupt)
	}
	if err := c.refresh(ctx); err != nil {
		return err
	}
	m := c.newest()
	// The cleaner finishes what the loop leaves. A slot could not be synced with a half deleted stripe.
	if m.Has(withQueuedOrphans) {
		if err := c.group.Repair(ctx, &metapb.Repair{Orphan: uint64(f.Inode)}); err != nil {
			return err
		}
	}
	for _, id := range f.holders(m) {
		hdr := wire.AppendCommon(nil, &wire.Common{Target: id, Key: rfs.ShardKey{Inode: f.Inode}})
		if _, _, err := c.ask(m, repairTime)(ctx, id, wire.OpDelete, hdr, nil); err != nil {
			return err
		}
	}
	return nil
}

// holders returns the targets that may have shards of an orphan: a resync or a move may have copied them since the
// check. A finding from before an interruption has lost its slots, and so concerns all targets.
func (f *Finding) holders(m *placement.Map) []rfs.TargetID {
	all := slices.Clone(f.Targets)
	for _, t := range m.Targets {
		has := func(ref slotRef) bool {
			_, sl := ref.find(m)
			return sl.Names(t.ID)
		}
		if m.IsUp(t.ID) && !slices.Contains(all, t.ID) && (f.slots == nil || slices.ContainsFunc(f.slots, has)) {
			all = append(all, t.ID)
		}
	}
	return all
}

func (c *checker) growFile(ctx context.Context, f *Finding) error {
	a, err := c.cfg.Meta.GetattrLazy(ctx, f.Inode)
	if err != nil {
		return err
	}
	if a.Size != f.Have || a.Writers {
		return fmt.Errorf("the file has changed since: check again: %w", rfs.ErrWouldBlock)
	}
	from, _ := a.Layout.Stripe(a.Size)
	slots := c.newest().Pool(a.Layout.Pool).SlotsOf(a.Layout, from, f.Want)
	if slices.ContainsFunc(slots, func(s placement.Slot) bool { return s.ForfeitedAt != 0 }) {
		return fmt.Errorf("a lost target may have had the truncation of these bytes: "+
			"if the file is right as it is, replace it by a copy: %w", rfs.ErrCorrupt)
	}
	return c.cfg.Meta.GrowFile(ctx, f.Inode, f.Want)
}
