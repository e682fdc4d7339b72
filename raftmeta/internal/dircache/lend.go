package dircache

import (
	"context"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Directories that are delegated for reading. The session asks for one when a program lists it, or looks up some names in it.
// From then on the client answers look-ups, listings and opens for reading there itself, until another session changes something in the directory.

const (
	// firstLooks is the number of look-ups after which the session asks for a directory.
	firstLooks = 3
	// maxBorrowing bounds the directories that the session asks for in the background.
	maxBorrowing = 16
	// maxKept is the largest directory of which the client keeps a list.
	maxKept = maxLocalNames / 4
)

// isVersion2 reports whether the cluster knows delegations for reading, and all else that came with version 2.
func (c *Cache) isVersion2() bool { return c.service.Has(placement.Version2) }

// lookedUp notes that a program looks up a name that the client does not know, and asks for the directory if that is worth it. It reports
// whether the client may know more by now.
func (c *Cache) lookedUp(ctx context.Context, dir rfs.InodeID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dirs[dir] != nil || !c.isVersion2() || c.session == 0 {
		return c.awaitList(ctx, dir)
	}
	t := c.try(dir)
	t.looks++
	switch {
	case t.UnderWay():
		c.await(ctx, t.Arrived())
	case t.looks >= firstLooks && t.mayAsk():
		cmd := c.askFor(t, dir, grant.Read)
		c.mu.Unlock()
		c.borrow(ctx, t, cmd, maxListed)
		c.mu.Lock()
	default:
		return false
	}
	c.awaitList(ctx, dir)
	return true
}

// awaitList waits for the list of a directory that is delegated for reading, and reports whether one was on its way. It answers the questions that
// programs would ask one by one meanwhile. mu is held, and released meanwhile.
func (c *Cache) awaitList(ctx context.Context, dir rfs.InodeID) bool {
	d := c.dirs[dir]
	if d == nil || !d.shared || d.listing == nil || d.attr.Size > maxKept {
		return false
	}
	c.await(ctx, d.listing)
	return true
}

// listed notes that a program lists a directory, and asks for it in the background: the program does not wait.
func (c *Cache) listed(dir rfs.InodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dirs[dir] != nil || !c.isVersion2() || c.session == 0 || c.borrowing >= maxBorrowing {
		return
	}
	t := c.try(dir)
	if !t.mayAsk() {
		return
	}
	c.borrowing++
	cmd := c.askFor(t, dir, grant.Read)
	c.service.Go(func() {
		c.borrow(c.service.Context(), t, cmd, maxKept)
		c.mu.Lock()
		defer c.mu.Unlock()
		c.awaitList(c.service.Context(), dir)
		c.borrowing--
	})
}

// mayAsk reports whether the session may ask for the directory for reading now. mu is held.
func (t *tries) mayAsk() bool { return !t.UnderWay() && t.reading.Over(time.Now()) }

// borrow sends the command of askFor, unless a tree covers the directory, and begins to list a directory that has no more entries than small.
func (c *Cache) borrow(ctx context.Context, t *tries, cmd *metapb.Command, small int64) {
	var err error
	rep := c.cover(ctx, cmd)
	if rep == nil {
		rep, err = c.Command(ctx, cmd)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.awaitTree(ctx, rep)
	if d := c.recordDelegation(t, cmd, rep, err); d != nil {
		c.cfg.Log.Debug("a directory is delegated to this session for reading", "session", cmd.GetSession(), "dir", d.attr.Inode, "entries", d.attr.Size, "tree", d.tree)
		if d.attr.Size <= small {
			c.beginList(d)
		}
		if d.tree != 0 { // the first look-up asks for all names
			d.misses = firstLooks - 1
		} else {
			c.wantTree(t, d.attr.Parent)
		}
		c.shrink()
	}
}

// stayAway has the session leave a directory alone for a while after a recall or refusal. mu is held.
func (t *tries) stayAway() {
	now := time.Now()
	t.reading.Adapt(now)
	t.reading.Begin(now)
}

// lentName returns the name of a file in a directory that is delegated for reading.
func (c *Cache) lentName(ino rfs.InodeID) (at spot, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.files[ino]; f != nil && f.known && f.dir.shared {
		return spot{f.dir.attr.Inode, f.name}, true
	}
	return at, false
}

// isChanging reports whether a command is under way that may change a name in a directory. mu is held.
func (c *Cache) isChanging(dir rfs.InodeID) bool {
	for p := range c.changing {
		if p.inode == dir && p.name != "" {
			return true
		}
	}
	return false
}

// readlinkHere returns the target of a symbolic link, if the client knows it.
func (c *Cache) readlinkHere(ino rfs.InodeID) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if at, _ := c.attr(ino); at != nil && c.files[ino] != nil && c.service.LeaseHolds() {
		return c.files[ino].target
	}
	return ""
}

// recordTarget keeps the target of a symbolic link, which never changes.
func (c *Cache) recordTarget(ino rfs.InodeID, target string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if f := c.files[ino]; f != nil {
		f.target = target
	}
}

// xattrHere returns an extended attribute, if the client knows it, or nil if it knows that the inode has none of this name. The kernel asks for
// capabilities before it writes, and ls(1) for some of each file.
func (c *Cache) xattrHere(ino rfs.InodeID, name string) (value []byte, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, _ := c.attr(ino)
	if at == nil || !c.service.LeaseHolds() {
		return nil, false
	}
	f := c.files[ino]
	if f != nil && f.xattrs != nil {
		return (*f.xattrs)[name], true
	}
	return nil, at.Plain || strings.HasPrefix(name, "system.posix_acl_") && !at.ACL || f != nil && slices.Contains(f.lacks, name)
}

// xattrsHere returns the extended attributes of an inode, if the client knows all.
func (c *Cache) xattrsHere(ino rfs.InodeID) (all attr.Xattrs, known bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at, _ := c.attr(ino)
	if at == nil || !c.service.LeaseHolds() {
		return nil, false
	}
	if f := c.files[ino]; f != nil && f.xattrs != nil {
		return *f.xattrs, true
	}
	return nil, at.Plain
}

// maxLacks bounds the names that are kept for a file.
const maxLacks = 4

// recordOfFile ends a question about extended attributes. It calls keep if the cache has the file, and that has not changed meanwhile.
func (c *Cache) recordOfFile(q question, keep func(*localFile)) {
	if q.d == nil && q.f == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.endQuestion()
	q.end()
	if f := q.f; f != nil && c.files[q.at.inode] == f && f.known && c.unchanged(q.at) {
		keep(f)
	}
}
