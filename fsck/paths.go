package fsck

import (
	"cmp"
	"context"
	"errors"
	"path"

	"rfs"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// findPaths fills in the paths of all findings. The check's entries store only a directory and a cookie, so it asks
// the metadata service for the names.
func (c *checker) findPaths(ctx context.Context) {
	known := map[rfs.InodeID]string{rfs.RootInode: "/"}
	for _, f := range c.report.all {
		if attr.IsSnapshot(f.Inode) {
			known[f.Inode] = wanted
		}
	}
	for _, f := range c.report.all {
		switch f.Kind {
		case WrongCount, Orphan, NoName:
		case NoInode:
			f.Path = c.pathAt(ctx, known, f.dir, f.cookie, f.Inode, 0)
		default:
			f.Path = c.pathOf(ctx, known, f.Inode, 0)
		}
	}
}

// wanted is a placeholder for the path of a finding in a snapshot, until its directory has been listed.
const wanted = "?"

// maxDepth limits the search for a path, because damaged directories may form a cycle.
const maxDepth = 10_000

// pathOf returns a path of an inode, or "" if it has none.
func (c *checker) pathOf(ctx context.Context, known map[rfs.InodeID]string, id rfs.InodeID, depth int) string {
	if p, ok := known[id]; ok && p != wanted {
		return p
	}
	if depth > maxDepth {
		return ""
	}
	x := c.names.find(id)
	if attr.IsSnapshot(id) || x == nil && !c.owns(id) || x != nil && x.has(isTop) {
		return c.askPath(ctx, known, id, depth+1)
	}
	if x == nil || x.entry == 0 {
		return ""
	}
	e := c.names.entries.all[x.entry-1]
	known[id] = c.pathAt(ctx, known, e.Dir, e.Cookie, id, depth+1)
	return known[id]
}

// askPath is pathOf for an inode whose name is in a snapshot or in another Raft group. It lists the inode's directory,
// and notes all paths there that may be needed.
func (c *checker) askPath(ctx context.Context, known map[rfs.InodeID]string, id rfs.InodeID, depth int) string {
	known[id] = ""
	var a attr.Attr
	c.askGroupOf(ctx, id, func(ctx context.Context) (err error) {
		if a, err = c.cfg.Meta.GetattrLazy(ctx, id); errors.Is(err, rfs.ErrUnavailable) {
			return err
		}
		return nil // it has been removed
	})
	if a.Parent == 0 {
		return ""
	}
	above := c.pathOf(ctx, known, a.Parent, depth)
	if tag, _ := attr.SnapshotOf(id); tag == attr.SnapshotsTag && above != "" {
		known[id] = path.Join(above, attr.SnapshotsDir)
		return known[id]
	}
	if above == "" {
		return ""
	}
	page := func(ctx context.Context, dir rfs.InodeID, from uint64, n int, plus bool) (
		list []attr.DirEntry, eof bool, err error,
	) {
		err = c.askBriefly(ctx, dir, func(ctx context.Context) error {
			list, eof, err = c.cfg.Meta.Readdir(ctx, dir, from, n, plus)
			return err
		})
		return list, eof, err
	}
	for e, err := range paging.Dir(ctx, page, a.Parent, false).All() {
		if err == nil && (e.Inode == id || e.Type == attr.TypeDir || known[e.Inode] == wanted) {
			known[e.Inode] = path.Join(above, e.Name)
		}
	}
	return known[id]
}

// pathAt returns the path of the entry at cookie in dir. It returns "" if that entry no longer names id, or if dir
// has no path.
func (c *checker) pathAt(ctx context.Context, known map[rfs.InodeID]string, dir rfs.InodeID, cookie uint64, id rfs.InodeID, depth int) string {
	above := c.pathOf(ctx, known, dir, depth)
	if above == "" {
		return ""
	}
	if name := c.nameForPath(ctx, state.Entry{Dir: dir, Cookie: cookie, Inode: id}); name != "" {
		return path.Join(above, name)
	}
	return ""
}

// askBriefly calls ask with a timeout, unless a call about the inode has timed out before. The service may be waiting
// for the client that holds the inode, and that client for the slots that `rfs target lost` is about to release.
func (c *checker) askBriefly(ctx context.Context, id rfs.InodeID, ask func(context.Context) error) error {
	if c.heldUp[id] {
		return context.DeadlineExceeded
	}
	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()
	err := ask(ctx)
	if ctx.Err() != nil {
		c.heldUp[id] = true
	}
	return err
}

// nameForPath is nameAt by askBriefly. After one timeout, all names come from a second backup.
func (c *checker) nameForPath(ctx context.Context, e state.Entry) (name string) {
	ask := func(ctx context.Context) error {
		name = c.nameAt(ctx, e.Dir, e.Cookie, e.Inode)
		return ctx.Err()
	}
	if c.stored == nil && c.askBriefly(ctx, e.Dir, ask) != nil {
		c.stored = c.storedNames(ctx)
	}
	return cmp.Or(name, c.stored[e])
}

// storedNames returns the names of the findings and of the directories above them. Its keys have no type.
func (c *checker) storedNames(ctx context.Context) map[state.Entry]string {
	needed := map[rfs.InodeID]bool{}
	for _, f := range c.report.all {
		_, live := attr.SnapshotOf(f.Inode)
		for _, id := range []rfs.InodeID{live, f.dir} {
			for !needed[id] {
				needed[id] = true
				if x := c.names.find(id); x != nil && x.entry != 0 {
					id = c.names.entries.all[x.entry-1].Dir
				}
			}
		}
	}
	stored := map[state.Entry]string{}
	pairs := &state.Pairs{Name: func(e state.Entry, name []byte) error {
		if e.Type = 0; needed[e.Inode] {
			stored[e] = string(name)
		}
		return nil
	}}
	_ = retryBackup(ctx, func() error { return c.readBackup(ctx, pairs) }) // a finding may lack its path
	return stored
}

// nameAt returns the name of the entry at cookie in dir, or "" if that entry no longer names id.
func (c *checker) nameAt(ctx context.Context, dir rfs.InodeID, cookie uint64, id rfs.InodeID) string {
	list, _, err := c.group.Readdir(ctx, dir, cookie-1, 1, false)
	if err != nil || len(list) == 0 || list[0].Cookie != cookie || list[0].Inode != id {
		return ""
	}
	return list[0].Name
}
