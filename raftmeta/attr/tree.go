package attr

import "rfs"

// Trees. A directory can be delegated for reading together with all directories below it. That delegation has a number
// of its own, as a link group has, and nothing is stored for a tree but its delegations.
const (
	// treeBit tells the number of a tree from that of its top directory.
	treeBit = 1 << 44
	// TreeDepth is how many levels a tree has. It bounds what each change costs while trees are delegated.
	TreeDepth = 64
)

// TreeOf returns the number of the tree rooted at a directory.
func TreeOf(top rfs.InodeID) rfs.InodeID { return top | treeBit }

// TopOf returns the top directory of a tree, or 0 if the number does not identify a tree.
func TopOf(tree rfs.InodeID) rfs.InodeID {
	if tree&treeBit == 0 {
		return 0
	}
	return tree &^ treeBit
}
