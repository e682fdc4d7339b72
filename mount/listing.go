package mount

import (
	"cmp"
	"context"
	"slices"
	"sort"
	"sync"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
)

// A dir is an open directory. Its entries are listed by inode number, because files created in a row lie in one pack
// and programs read them in listing order. A large directory is instead listed in the order of the metadata service's
// cookies, batch by batch. The offsets given to the kernel stay valid however the directory changes:
//
//	0, 1, 2                                              the start, after ".", after ".."
//	inode 40 bits | top of the cookie 15 | byInode 8     after this name of this inode
//	a cookie                                             after the entry with this cookie
type dir struct {
	ino rfs.InodeID

	mu sync.Mutex // guards all below
	// batch holds the entries that follow the offset from, each with its own offset in Cookie. eof says that they are
	// the last.
	batch []attr.DirEntry
	from  uint64
	eof   bool
}

const (
	dotdot = 2 // the offset after ".."
	// byInode in the low byte marks an offset as based on an inode number. In a cookie that byte counts names whose
	// 55-bit hashes collide, so in practice it never reaches 255.
	byInode = 255
	// maxSorted is the largest directory that is listed by inode number.
	maxSorted = 1 << 15
)

func (d *dir) rewind() { d.batch, d.from, d.eof = nil, 0, false }

// after returns the entry that comes after an offset, or nil at the end.
func (d *dir) after(ctx context.Context, c *resume.FS, off uint64, plus bool) (*attr.DirEntry, error) {
	find := func() int { return sort.Search(len(d.batch), func(i int) bool { return d.batch[i].Cookie > off }) }
	i := find()
	otherOrder := off != dotdot && len(d.batch) > 0 && (byte(off) == byInode) != (byte(d.batch[0].Cookie) == byInode)
	if off < d.from || i == len(d.batch) && !d.eof || otherOrder {
		if err := d.fetch(ctx, c, off, plus); err != nil {
			d.rewind()
			return nil, err
		}
		i = find()
	}
	if i == len(d.batch) {
		return nil, nil
	}
	return &d.batch[i], nil
}

// fetch loads the batch of entries that follow off. At the start of a listing it also chooses between inode order and
// cookie order.
func (d *dir) fetch(ctx context.Context, c *resume.FS, off uint64, plus bool) (err error) {
	if plus { // the kernel looks up what lacks attributes, if a program needs them
		ctx = paging.SkipBorders(ctx)
	}
	start := off == dotdot
	if start || byte(off) == byInode {
		off = 0
	}
	d.from = off
	if d.batch, d.eof, err = c.ReadDir(ctx, d.ino, off, 0, plus); err != nil || off != 0 {
		return err
	}
	if start && !d.eof {
		if a, err := c.Getattr(ctx, d.ino); err != nil || a.Size > maxSorted {
			return err
		}
	}
	if !d.eof && len(d.batch) > 0 {
		d.batch = slices.Clip(d.batch) // the client may still use the underlying array
		for e, err := range paging.Dir(ctx, c.ReadDir, d.ino, plus).After(d.batch[len(d.batch)-1]).All() {
			if err != nil {
				return err
			}
			d.batch = append(d.batch, e)
		}
		d.eof = true
	}
	if sorted, distinct := sortByInode(d.batch); distinct || !start {
		d.batch = sorted
	}
	return nil
}

// sortByInode returns a copy of the entries, sorted by inode and with inode-based offsets. It also reports whether
// these offsets are unique.
func sortByInode(list []attr.DirEntry) (sorted []attr.DirEntry, distinct bool) {
	sorted, distinct = slices.Clone(list), true
	for i := range sorted {
		e := &sorted[i]
		e.Cookie = uint64(e.Inode)<<23 | e.Cookie>>48<<8 | byInode
		distinct = distinct && e.Inode < 1<<40
	}
	slices.SortFunc(sorted, func(a, b attr.DirEntry) int { return cmp.Compare(a.Cookie, b.Cookie) })
	for i := 1; i < len(sorted); i++ {
		distinct = distinct && sorted[i].Cookie != sorted[i-1].Cookie
	}
	return sorted, distinct
}
