package fsck

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// A removed name stays in its directory as a ghost. In clusters below version 7 that directory can be deleted
// permanently, which makes the ghost unreachable. The ghost's file then occupies space, but can be neither restored
// nor freed.

// checkGhosts reports deleted directories that still have ghosts. It also marks the inodes that ghosts refer to.
func (c *checker) checkGhosts() {
	n := c.names
	restored := map[rfs.InodeID]bool{}
	for _, origin := range n.origins {
		restored[origin] = true
	}
	for i, g := range n.ghosts.all {
		if x := n.find(g.Inode); x != nil && x.has(isTrashed) {
			x.set(isOpen)
		}
		first := i == 0 || n.ghosts.all[i-1].Dir != g.Dir
		if first && g.Dir != attr.StockAccount && !restored[g.Dir] && n.find(g.Dir) == nil {
			f := &Finding{Kind: Unreachable, Inode: g.Dir}
			n.sumGhosts(f)
			c.report.add(f)
		}
	}
}

// sumGhosts counts the ghosts at and below the directory of a finding, and their bytes.
func (n *names) sumGhosts(f *Finding) {
	seen := map[rfs.InodeID]bool{} // damaged directories may form a cycle
	for dirs := []rfs.InodeID{f.Inode}; len(dirs) > 0; dirs = dirs[1:] {
		i, _ := slices.BinarySearchFunc(n.ghosts.all, dirs[0], func(g state.Ghost, dir rfs.InodeID) int {
			return cmp.Compare(g.Dir, dir)
		})
		for ; i < len(n.ghosts.all) && n.ghosts.all[i].Dir == dirs[0]; i++ {
			f.Names++
			switch x := n.find(n.ghosts.all[i].Inode); {
			case x == nil || seen[x.id]:
			case x.typ() == attr.TypeDir:
				dirs, seen[x.id] = append(dirs, cmp.Or(n.origins[x.id], x.id)), true
			case x.typ() == attr.TypeFile:
				f.Have += x.size
			}
		}
	}
}
