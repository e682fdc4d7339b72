package dircache

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// Listings of delegated directories: when the session fetches all names, and how it keeps them.

// missed notes that a program looks up a name which the client does not know in a delegated directory. When many do, it asks for all names. mu is held.
func (c *Cache) missed(d *localDir) {
	if d.misses++; d.misses >= max(firstLooks, d.attr.Size/missesToList) && d.attr.Size <= maxFiltered/2 && d.others == nil {
		c.beginList(d)
	}
}

// beginList asks for all names of a delegated directory in the background, unless they are on their way. mu is held.
func (c *Cache) beginList(d *localDir) {
	if d.listing != nil || d.joint != nil {
		return
	}
	dir, ask := d.attr.Inode, c.listHere
	if d.attr.Size > maxKept {
		ask = c.filterHere
	}
	d.listing, d.misses = make(chan struct{}), 0
	c.service.Go(func() {
		ask(c.service.Context(), dir, d)
		c.mu.Lock()
		defer c.mu.Unlock()
		close(d.listing)
		d.listing = nil
		c.shrink()
	})
}

// readdirHere is Readdir in a delegated directory. The first listing of all names fetches them with their attributes.
func (c *Cache) readdirHere(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) (out []attr.DirEntry, last, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.session != 0 {
		if t := c.try(dir); !t.listed {
			t.listed = true
			c.walked(t, grant.Read)
		}
	}
	d := c.dirs[dir]
	if d != nil && d.joint == nil && d.list == nil && (cookie == 0 || d.listing != nil) && d.attr.Size <= maxKept {
		c.beginList(d)
		c.await(ctx, d.listing)
	}
	if d == nil || c.dirs[dir] != d || d.list == nil || c.isChanging(dir) || !c.service.LeaseHolds() {
		return nil, false, false
	}
	from, _ := slices.BinarySearchFunc(d.list, cookie+1, func(e attr.DirEntry, at uint64) int { return cmp.Compare(e.Cookie, at) })
	to := len(d.list)
	if limit > 0 {
		to = min(to, from+limit)
	}
	if out = d.list[from:to:to]; plus {
		out = slices.Clone(out)
	}
	for i := 0; i < len(out) && plus; i++ {
		at, _ := c.attr(out[i].Inode)
		if at == nil {
			return nil, false, false
		}
		out[i].Attr = new(*at)
	}
	return out, to == len(d.list), true
}

// listHere asks the service for all names of a delegated directory.
func (c *Cache) listHere(ctx context.Context, dir rfs.InodeID, d *localDir) {
	c.mu.Lock()
	l := d.beginListing()
	c.mu.Unlock()
	err := c.backlog.Flush(ctx, dir)
	c.mu.Lock()
	defer c.mu.Unlock()
	defer l.end()
	for last := false; !last && err == nil && c.dirs[dir] == d; {
		var page []attr.DirEntry
		c.asking++
		c.mu.Unlock()
		page, last, err = c.readdir(ctx, dir, l.cookie, 0, true)
		c.mu.Lock()
		c.addPage(l, page, last)
		c.endQuestion()
	}
}

// A listing is the list of a delegated directory on its way. Cache.mu guards it.
type listing struct {
	d         *localDir
	edits     int         // d.edits at the beginning
	forgotten *nameFilter // names that the cache has dropped since
	all       []attr.DirEntry
	cookie    uint64 // of the last of these
}

func (d *localDir) beginListing() *listing {
	l := &listing{d: d, edits: d.edits, forgotten: newNameFilter(0), all: []attr.DirEntry{}}
	d.coming, d.listedAlone = l.forgotten, !d.shared
	d.listings++
	return l
}

func (l *listing) end() {
	if l.d.listings--; l.d.coming == l.forgotten {
		l.d.coming = nil
	}
}

// addPage keeps the next entries of a listing. After the last ones the cache knows which names do not exist. mu is held.
func (c *Cache) addPage(l *listing, page []attr.DirEntry, last bool) {
	d, dir := l.d, l.d.attr.Inode
	if c.dirs[dir] != d {
		return
	}
	for i := range page {
		c.record(d, &page[i])
		l.cookie, page[i].Attr, page[i].Xattrs = page[i].Cookie, nil, nil
	}
	if l.all = append(l.all, page...); !last || d.coming != l.forgotten || d.isGroup() { // files enter a group without a recall
		return
	}
	if d.complete, d.others = l.forgotten.room() == 0, l.forgotten; d.complete {
		d.others = nil
		c.size -= len(d.names)
		maps.DeleteFunc(d.names, func(_ string, f *localFile) bool { return f == nil })
		c.size += len(d.names)
	}
	if d.edits == l.edits && !c.isChanging(dir) {
		d.list = l.all
	}
}
