package fsck

import (
	"context"
	"errors"
	"iter"

	"rfs"
	"rfs/raftmeta/attr"
)

// A pack stores the bytes of many small files (attr.Place). Damage to a pack is reported for each of its files.

// A pack is checked like a file.
type pack struct {
	inode
	first, last rfs.InodeID // the lowest and the highest inode number of its files
}

// addPacked records a file whose bytes are in a pack. Files must be added in order of inode number.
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

// isInUse reports whether any of the pack's files is still stored in it.
func (c *checker) isInUse(ctx context.Context, pack rfs.InodeID) (bool, error) {
	for x := range c.names.filesOf(pack) {
		if a, err := c.cfg.Meta.GetattrLazy(ctx, x.id); err == nil && a.Place.Pack == pack || err != nil && !errors.Is(err, rfs.ErrStale) {
			return err == nil, err
		}
	}
	return false, nil
}

// findEmptyPacks reports the files whose pack has no shard on any target.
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
