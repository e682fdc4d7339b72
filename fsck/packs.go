package fsck

import (
	"context"
	"errors"
	"iter"

	"rfs"
	"rfs/raftmeta/attr"
)

// Packs have the bytes of many small files (attr.Place). What is wrong with a pack is reported for each of its files.

// A pack is checked like a file.
type pack struct {
	inode
	first, last rfs.InodeID // all its files are between these
}

// addPacked notes a file that has its bytes in a pack. The files come in the order of their numbers.
func (n *names) addPacked(x *inode) {
	p := n.packs[x.pack]
	if p == nil {
		p = &pack{inode: inode{id: x.pack, flags: attr.TypeFile | isCut}, first: x.id}
		n.packs[x.pack] = p
	}
	p.last = x.id
}

func (n *names) filesOf(id rfs.InodeID) iter.Seq[*inode] {
	p := n.packs[id]
	return func(yield func(*inode) bool) {
		if p == nil {
			return
		}
		for i := n.below(p.first); i < n.below(p.last+1); i++ {
			if x := &n.inodes.all[i]; x.pack == id && !yield(x) {
				return
			}
		}
	}
}

// isInUse reports whether one of the files of a pack still has its bytes there.
func (c *checker) isInUse(ctx context.Context, pack rfs.InodeID) (bool, error) {
	for x := range c.names.filesOf(pack) {
		if a, err := c.cfg.Meta.GetattrLazy(ctx, x.id); err == nil && a.Place.Pack == pack || err != nil && !errors.Is(err, rfs.ErrStale) {
			return err == nil, err
		}
	}
	return false, nil
}

// findEmptyPacks finds packs of which no target has anything.
func (c *checker) findEmptyPacks(ctx context.Context) {
	for id, pack := range c.names.packs {
		if pack.has(isSeen) {
			continue
		}
		for x := range c.names.filesOf(id) {
			a, err := c.cfg.Meta.GetattrLazy(ctx, x.id)
			if ctx.Err() != nil {
				return
			}
			if err == nil && a.Place.Pack == id {
				c.report.add(&Finding{Kind: NoData, Inode: x.id, Have: x.size})
			}
		}
	}
}
