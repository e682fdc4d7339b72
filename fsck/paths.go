package fsck

import (
	"context"
	"path"

	"rfs"
	"rfs/internal/tree/paging"
	"rfs/raftmeta/attr"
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
	if attr.IsSnapshot(id) {
		return c.pathInSnapshot(ctx, known, id, depth+1)
	}
	x := c.names.find(id)
	if x == nil || x.entry == 0 {
		return ""
	}
	e := c.names.entries.all[x.entry-1]
	known[id] = c.pathAt(ctx, known, e.Dir, e.Cookie, id, depth+1)
	return known[id]
}

// pathInSnapshot is pathOf for an inode in a snapshot. It lists the inode's directory, and notes all paths there that
// may be needed.
func (c *checker) pathInSnapshot(ctx context.Context, known map[rfs.InodeID]string, id rfs.InodeID, depth int) string {
	known[id] = ""
	a, err := c.cfg.Meta.GetattrLazy(ctx, id)
	if err != nil {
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
	for e, err := range paging.Dir(ctx, c.cfg.Meta.Readdir, a.Parent, false).All() {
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
	list, _, err := c.cfg.Meta.Readdir(ctx, dir, cookie-1, 1, false)
	if err != nil || len(list) == 0 || list[0].Cookie != cookie || list[0].Inode != id {
		return ""
	}
	return path.Join(above, list[0].Name)
}
