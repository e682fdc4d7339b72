package paging

import (
	"context"
	"path"

	"rfs"
	"rfs/raftmeta/attr"
)

// Names is the part of the metadata service that Paths needs.
type Names interface {
	GetattrLazy(ctx context.Context, ino rfs.InodeID) (attr.Attr, error)
	Readdir(ctx context.Context, dir rfs.InodeID, cookie uint64, limit int, plus bool) ([]attr.DirEntry, bool, error)
}

// Paths returns the paths of inodes below top, which is "/". Removed files have none, and files with several hard
// links are not found.
func Paths(ctx context.Context, meta Names, top rfs.InodeID, inodes map[rfs.InodeID]bool) map[rfs.InodeID]string {
	paths := map[rfs.InodeID]string{}
	if len(inodes) == 0 {
		return paths
	}
	inDir, dirs := map[rfs.InodeID]map[rfs.InodeID]bool{}, map[rfs.InodeID]bool{}
	for ino := range inodes {
		if ino == top {
			paths[ino] = "/"
			continue
		}
		a, err := meta.GetattrLazy(ctx, ino)
		if err != nil || a.Parent == 0 || ino == rfs.RootInode {
			continue
		}
		if dirs[a.Parent] = true; inDir[a.Parent] == nil {
			inDir[a.Parent] = map[rfs.InodeID]bool{}
		}
		inDir[a.Parent][ino] = true
	}
	for dir, p := range Paths(ctx, meta, top, dirs) {
		for ino, name := range namesIn(ctx, meta, dir, inDir[dir]) {
			paths[ino] = path.Join(p, name)
		}
	}
	return paths
}

// namesIn returns the names of some inodes in a directory.
func namesIn(ctx context.Context, meta Names, dir rfs.InodeID, inodes map[rfs.InodeID]bool) map[rfs.InodeID]string {
	found := map[rfs.InodeID]string{}
	for e, err := range Dir(ctx, meta.Readdir, dir, false).All() {
		if err == nil && inodes[e.Inode] {
			found[e.Inode] = e.Name
		}
		if len(found) == len(inodes) {
			break
		}
	}
	return found
}
