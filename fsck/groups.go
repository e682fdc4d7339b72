package fsck

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path"
	"slices"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// The Raft groups of a cluster are checked one after the other. Each check lists only the objects with that group's
// numbers, so the shards of a group that does not answer are never taken for orphans.

// findOwn sets the ranges of object numbers that the group owns. It must follow readNames: a block that is lent later
// lies above the numbers that the first group had used, and so may have shards anyway.
func (c *checker) findOwn(ctx context.Context) error {
	groups, err := c.cfg.Meta.Groups(ctx)
	var lent []rfs.InodeRange
	for _, g := range groups {
		if c.number == 0 || g.Number == c.number {
			for _, r := range g.Inodes {
				lent = append(lent, r, rfs.InodeRange{First: attr.PackOf(r.First), End: attr.PackOf(r.End)})
			}
		}
	}
	if c.own = rfs.JoinInodes(lent); c.number == 0 {
		c.own = allBut(c.own)
		for _, g := range c.cfg.Meta.RemovedGroups() {
			c.names.removed = append(c.names.removed, g.Inodes...)
		}
	}
	return err
}

// allBut returns the gaps between sorted ranges.
func allBut(ranges []rfs.InodeRange) (gaps []rfs.InodeRange) {
	var first rfs.InodeID
	for _, r := range ranges {
		gaps, first = append(gaps, rfs.InodeRange{First: first, End: r.First}), r.End
	}
	return append(gaps, rfs.InodeRange{First: first, End: math.MaxUint64})
}

// ownIn returns the group's parts of a range.
func (c *checker) ownIn(part rfs.InodeRange) (all []rfs.InodeRange) {
	for _, r := range c.own {
		if r.First, r.End = max(r.First, part.First), min(r.End, part.End); r.First < r.End {
			all = append(all, r)
		}
	}
	return all
}

func (c *checker) owns(id rfs.InodeID) bool {
	return len(c.ownIn(rfs.InodeRange{First: id, End: id + 1})) > 0
}

// checkBorders compares the group's stubs and tops with their other halves. An rmdir may be half done, so it asks a
// second time after Config.Settle.
func (c *checker) checkBorders(ctx context.Context) {
	var all []*inode
	for i := range c.names.inodes.all {
		if x := &c.names.inodes.all[i]; x.has(isStub|isTop) && x.entry != 0 {
			all = append(all, x)
		}
	}
	if all = c.withoutOtherHalf(ctx, all); len(all) > 0 {
		pause.For(ctx, c.cfg.Settle)
	}
	for _, x := range c.withoutOtherHalf(ctx, all) {
		if x.has(isTop) {
			c.report.add(&Finding{Kind: NoName, Inode: x.id})
		} else if e := c.names.entries.all[x.entry-1]; c.nameAt(ctx, e.Dir, e.Cookie, x.id) != "" {
			c.report.add(&Finding{Kind: NoInode, Inode: x.id, dir: e.Dir, cookie: e.Cookie})
		}
	}
}

func (c *checker) withoutOtherHalf(ctx context.Context, borders []*inode) []*inode {
	alone := slices.Clone(borders)
	_ = parallel.For(len(borders), maxWorkers, func(i int) error { // isAlone notes what it could not check
		if !c.isAlone(ctx, borders[i]) {
			alone[i] = nil
		}
		return nil
	})
	return slices.DeleteFunc(alone, func(x *inode) bool { return x == nil })
}

func (c *checker) isAlone(ctx context.Context, x *inode) (alone bool) {
	other := x.id
	if x.has(isTop) {
		other = c.names.outers[x.id]
	}
	c.askGroupOf(ctx, other, func(ctx context.Context) (err error) {
		if x.has(isTop) {
			alone, err = c.cfg.Meta.IsNameless(ctx, x.id)
		} else if _, err = c.cfg.Meta.GetattrLazy(ctx, x.id); errors.Is(err, rfs.ErrStale) {
			alone, err = true, nil
		}
		return err
	})
	return alone
}

// askGroupOf calls ask with a timeout, unless the group of an inode has failed to answer before. It notes an error.
func (c *checker) askGroupOf(ctx context.Context, id rfs.InodeID, ask func(context.Context) error) {
	ctx, cancel := context.WithTimeout(ctx, silence)
	defer cancel()
	group, err := c.cfg.Meta.GroupOf(ctx, id)
	if err == nil && !c.isSilent(group) {
		err = ask(ctx)
	}
	if err != nil {
		c.skipGroup(group, err)
	}
}

func (c *checker) isSilent(group uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.silent, func(u UncheckedGroup) bool { return u.Group == group })
}

// skipGroup records that a group has not answered.
func (c *checker) skipGroup(group uint32, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.silent = withGroup(c.silent, UncheckedGroup{group, err.Error()})
}

func withGroup(all []UncheckedGroup, u UncheckedGroup) []UncheckedGroup {
	if slices.ContainsFunc(all, func(x UncheckedGroup) bool { return x.Group == u.Group }) {
		return all
	}
	return append(all, u)
}

// repairBorder removes a stub without a top, or names a top without a stub.
func (c *checker) repairBorder(ctx context.Context, f *Finding) error {
	if f.Kind == NoInode {
		return c.cfg.Meta.RemoveStub(ctx, f.dir, c.nameAt(ctx, f.dir, f.cookie, f.Inode), f.Inode)
	}
	if nameless, err := c.cfg.Meta.IsNameless(ctx, f.Inode); err != nil {
		return err
	} else if !nameless {
		return fmt.Errorf("it has changed since the check: check again: %w", rfs.ErrWouldBlock)
	}
	dir, err := c.cfg.Meta.LostAndFound(ctx)
	if err != nil {
		return err
	}
	name := "#" + f.Inode.String()
	f.Path = path.Join("/lost+found", name)
	return c.cfg.Meta.AdoptTop(ctx, f.Inode, dir, name)
}
