package fsck

import (
	"context"
	"path"

	"rfs"
)

// findPaths finds the paths of all findings. The metadata service knows the names; the entries say where they are.
func (c *checker) findPaths(ctx context.Context) {
	known := map[rfs.InodeID]string{rfs.RootInode: "/"}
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

// maxDepth bounds the search for a path, because damaged directories may be in each other.
const maxDepth = 10_000

// pathOf returns a path of an inode, or "" if it has none.
func (c *checker) pathOf(ctx context.Context, known map[rfs.InodeID]string, id rfs.InodeID, depth int) string {
	if p, ok := known[id]; ok || depth > maxDepth {
		return p
	}
	x := c.names.find(id)
	if x == nil || x.entry == 0 {
		return ""
	}
	e := c.names.entries.all[x.entry-1]
	known[id] = c.pathAt(ctx, known, e.Dir, e.Cookie, id, depth+1)
	return known[id]
}

// pathAt returns the path of an inode at a place in a directory, or "" if it is not there any more or the directory has no path.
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
