package dircache

import (
	"context"

	"github.com/cespare/xxhash/v2"

	"rfs"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/internal/bloom"
)

// A nameFilter is a Bloom filter that tells which names a directory surely lacks. It needs 10 bits a name, where a name with its attributes
// takes some 400 bytes.
type nameFilter struct{ names *bloom.Set }

const (
	// leastFiltered is the least number of names for which a filter has room.
	leastFiltered = maxLocalNames
	// maxFiltered bounds the names for which all filters have room: 40 MB.
	maxFiltered = 1 << 25
)

// newNameFilter returns a filter that will soon have so many names.
func newNameFilter(names int64) *nameFilter {
	return &nameFilter{bloom.New(max(leastFiltered, int(names+names/4)))}
}

func (f *nameFilter) add(name string) {
	if f != nil {
		f.names.Add(xxhash.Sum64String(name))
	}
}

func (f *nameFilter) lacks(name string) bool { return f.names.Lacks(xxhash.Sum64String(name)) }

// room returns the number of names for which the filter has memory: 0 if it never had any.
func (f *nameFilter) room() int {
	if f == nil {
		return 0
	}
	return f.names.Room()
}

// isAbsent reports whether a name that is not in names is surely not in the directory.
func (d *localDir) isAbsent(name string) bool {
	return d.complete || d.others != nil && d.others.lacks(name)
}

const (
	// A directory with 1/largeDir of all names is not given back to free memory. The cache forgets some of its names instead.
	largeDir = 4
	// forgotten is how many names are forgotten at once.
	forgotten = 1024
)

// forgetSome forgets names in large directories of which the service knows all, and reports whether there were any. A complete directory gets a filter for
// them. mu is held.
func (c *Cache) forgetSome() bool {
	q, left := c.backlog, forgotten
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range c.dirs {
		if len(d.names) < c.cfg.Names/largeDir || left == 0 {
			continue
		}
		if d.complete {
			d.complete, d.others = false, newNameFilter(0)
		}
		d.list = nil
		seen := 0
		for name, f := range d.names { // the map begins anywhere
			if seen++; seen > 4*forgotten || left == 0 {
				break
			}
			if !c.isIdle(d, name, f, q) {
				continue
			}
			if f != nil {
				d.others.add(name)
				d.coming.add(name)
			}
			c.remove(d, name)
			left--
		}
		if c.filtered() > maxFiltered {
			d.others, d.coming = nil, nil
		}
	}
	return left < forgotten
}

// isIdle reports whether the service knows all of a name, and no answer under way can be older than that. mu is held, and that of the backlog.
func (c *Cache) isIdle(d *localDir, name string, f *localFile, q *Backlog) bool {
	at := spot{d.attr.Inode, name}
	if f == nil {
		return q.vacated[at] <= q.told && c.asked[at] == 0 && d.listings == 0
	}
	ino := f.attr.Inode
	return ino != 0 && !f.attr.IsDir() && f.writers == 0 && !c.opens.has(ino) && q.last[ino] == 0 &&
		(!f.changed || c.asked[at] == 0 && d.listings == 0)
}

// filtered returns the number of names for which all filters have room. mu is held.
func (c *Cache) filtered() (sum int) {
	for _, d := range c.dirs {
		sum += d.others.room()
	}
	return sum
}

// filterHere asks the service for the names of a large directory, and keeps a filter of them.
func (c *Cache) filterHere(ctx context.Context, dir rfs.InodeID, d *localDir) {
	if c.backlog.Flush(ctx, dir) != nil {
		return
	}
	c.mu.Lock()
	f := newNameFilter(d.attr.Size)
	d.coming = f
	c.mu.Unlock()
	for pages, last := paging.Dir(ctx, c.readdir, dir, false), false; !last; {
		list, end, err := pages.Page()
		c.mu.Lock()
		for _, e := range list {
			f.add(e.Name)
		}
		last = end || err != nil || d.coming != f || c.dirs[dir] != d
		if last && end && err == nil && d.coming == f {
			d.others = f
		}
		if last {
			d.coming = nil
		}
		c.mu.Unlock()
	}
}
