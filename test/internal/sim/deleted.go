package sim

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// longestDeletion is how long the bytes of removed files may stay on the targets when nothing is broken.
const longestDeletion = time.Minute

// deleted waits until no target has shards of a removed file, or of a pack or sealed object that no file uses. No
// client may be running, since it could hold removed files open.
func (c *cluster) deleted(ctx context.Context) error {
	var left map[rfs.InodeID][]string
	for end := time.Now().Add(longestDeletion); time.Now().Before(end); time.Sleep(100 * time.Millisecond) {
		exist := map[rfs.InodeID]bool{}
		all, err := c.below(ctx, rfs.RootInode)
		if err != nil {
			return err
		}
		for _, e := range all {
			exist[e.Attr.Object()], exist[e.Attr.Place.Pack] = true, true
			if e.Attr.Shared.Bytes == 0 {
				continue
			}
			extents, _, _, err := c.admin.Extents(ctx, e.Inode, 0)
			if err != nil {
				return err
			}
			for _, x := range extents {
				exist[x.Object] = true
			}
		}
		left = map[rfs.InodeID][]string{}
		for _, d := range c.stores {
			for ino, err := range d.run.inodes() {
				if err != nil {
					return fmt.Errorf("%s: %w", d.name, err)
				}
				if !exist[ino] {
					left[ino] = append(left[ino], d.name)
				}
			}
		}
		if len(left) == 0 {
			return nil
		}
	}
	ino := slices.Min(slices.Collect(maps.Keys(left)))
	return fmt.Errorf("%v after all faults ended, targets have shards of %d files that were removed: of %v on %v", longestDeletion, len(left), ino, left[ino])
}

// below returns the entries of a directory and of all below it.
func (c *cluster) below(ctx context.Context, dir rfs.InodeID) ([]attr.DirEntry, error) {
	all, _, err := c.admin.Readdir(ctx, dir, 0, 0, true)
	for _, e := range all {
		if e.Type == attr.TypeDir && err == nil {
			var more []attr.DirEntry
			more, err = c.below(ctx, e.Inode)
			all = append(all, more...)
		}
	}
	return all, err
}
