package session

import (
	"context"
	"hash/maphash"

	"rfs"
)

// A nameFilter knows of most names that they are not in a set: a Bloom filter, of parts that get larger with the set. It needs ten bits a name, where the
// names and their attributes would take some 400 bytes.
type nameFilter struct {
	seed  maphash.Seed
	parts [][]uint64
	room  int // names for which the last part still has room
}

const (
	filterBits   = 10 // by name
	filterProbes = 6
	// leastFiltered is the number of names for which the first part of a filter has room. Each part has room for four times as many as the one before.
	leastFiltered = maxLocalNames
	// maxFiltered bounds the names for which all filters have room: 40 MB.
	maxFiltered = 1 << 25
)

func newNameFilter() *nameFilter { return &nameFilter{seed: maphash.MakeSeed()} }

// size returns the number of names for which the filter has room.
func (f *nameFilter) size() (n int) {
	if f == nil {
		return 0
	}
	for _, p := range f.parts {
		n += len(p) * 64 / filterBits
	}
	return n
}

func (f *nameFilter) add(name string) {
	if f == nil || !f.lacks(name) {
		return
	}
	if f.room == 0 {
		f.room = max(leastFiltered, 3*f.size())
		f.parts = append(f.parts, make([]uint64, f.room*filterBits/64))
	}
	f.room--
	p := f.parts[len(f.parts)-1]
	f.probe(name, func(h uint64) bool {
		p[h/64%uint64(len(p))] |= 1 << (h % 64)
		return true
	})
}

// lacks reports whether the name is surely not in the set.
func (f *nameFilter) lacks(name string) bool {
	for _, p := range f.parts {
		if f.probe(name, func(h uint64) bool { return p[h/64%uint64(len(p))]&(1<<(h%64)) != 0 }) {
			return false
		}
	}
	return true
}

// probe calls do with the hashes of a name, until it returns false.
func (f *nameFilter) probe(name string, do func(h uint64) bool) bool {
	h := maphash.String(f.seed, name)
	step := h>>32 | 1
	for range filterProbes {
		if !do(h) {
			return false
		}
		h += step * 0x9e3779b97f4a7c15
	}
	return true
}

// isAbsent reports whether a name that is not in names is surely not in the directory.
func (d *localDir) isAbsent(name string) bool {
	return d.complete || d.others != nil && d.others.lacks(name)
}

const (
	// largeDir is the part of all names from which on a directory is not given back for their memory: some of them are forgotten.
	largeDir = 4
	// forgotten is how many names are forgotten at once.
	forgotten = 1024
)

// forgetSome forgets names in large directories of which the service knows all, and reports whether there were any. A complete directory gets a filter for
// them. mu is held.
func (c *Client) forgetSome() bool {
	n, q, left := &c.names, &c.backlog, forgotten
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, d := range n.dirs {
		if len(d.names) < n.room/largeDir || left == 0 {
			continue
		}
		if d.complete {
			d.complete, d.others = false, newNameFilter()
		}
		d.list = nil
		seen := 0
		for name, f := range d.names { // the map begins anywhere
			if seen++; seen > 4*forgotten || left == 0 {
				break
			}
			if !n.isIdle(d, name, f, q) {
				continue
			}
			if f != nil {
				d.others.add(name)
				d.coming.add(name)
			}
			n.remove(d, name)
			left--
		}
		if n.filtered() > maxFiltered {
			d.others, d.coming = nil, nil
		}
	}
	return left < forgotten
}

// isIdle reports whether the service knows all of a name, and no answer under way can be older than that. mu is held, and that of the backlog.
func (n *localNames) isIdle(d *localDir, name string, f *localFile, q *backlog) bool {
	at := spot{d.attr.Inode, name}
	if f == nil {
		return q.vacated[at] <= q.told && n.asked[at] == 0 && d.listings == 0
	}
	ino := f.attr.Inode
	return ino != 0 && !f.attr.IsDir() && f.writers == 0 && n.opens.told[ino] == 0 && n.opens.unknown[ino].count == 0 && q.last[ino] == 0 &&
		(!f.changed || n.asked[at] == 0 && d.listings == 0)
}

// filtered returns the number of names for which all filters have room. mu is held.
func (n *localNames) filtered() (sum int) {
	for _, d := range n.dirs {
		sum += d.others.size()
	}
	return sum
}

// filterHere asks the service for the names of a large directory, and keeps a filter of them.
func (c *Client) filterHere(ctx context.Context, dir rfs.InodeID, d *localDir) {
	n := &c.names
	if c.backlog.flush(ctx, dir) != nil {
		return
	}
	f := newNameFilter()
	n.mu.Lock()
	d.coming = f
	n.mu.Unlock()
	for cookie, last := uint64(0), false; !last; {
		list, end, err := c.readdir(ctx, dir, cookie, 0, false)
		n.mu.Lock()
		for _, e := range list {
			f.add(e.Name)
			cookie = e.Cookie
		}
		last = end || err != nil || d.coming != f || n.dirs[dir] != d
		if last && end && err == nil && d.coming == f {
			d.others = f
		}
		if last {
			d.coming = nil
		}
		n.mu.Unlock()
	}
}
