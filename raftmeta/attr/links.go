package attr

import (
	"strconv"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Link groups. A file that has had a second name belongs to no one directory, and its inode does not say which ones
// name it. So no delegation of a directory covers its attributes. That of its link group does: all such files among
// GroupSize inode numbers in a row. Files that were made together, as those of a package are, share a group.
//
// Sessions get a group, list it, and give it back like a directory. Its entries are named by their inode numbers.
// Nothing is stored for a group but its delegations.

const (
	// GroupSize is how many inode numbers a link group has.
	GroupSize = 1024
	// groupBit tells the number of a link group from that of an inode or a pack.
	groupBit = 1 << 46
)

// IsLinked reports whether the inode belongs to a link group.
func (a *Attr) IsLinked() bool { return a.Parent == 0 && a.Nlink > 0 && !a.IsDir() }

// CoveredBy returns the directory or link group whose delegation covers the attributes of anything but a directory. 0:
// the inode has no name.
func (a *Attr) CoveredBy() rfs.InodeID {
	if a.IsLinked() {
		return GroupOf(a.Inode)
	}
	return a.Parent
}

// GroupOf returns the link group that has an inode number.
func GroupOf(ino rfs.InodeID) rfs.InodeID { return ino&^(GroupSize-1) | groupBit }

// IsGroup reports whether a number is that of a link group.
func IsGroup(ino rfs.InodeID) bool { return ino&(groupBit|packBit|(GroupSize-1)) == groupBit }

// GroupRange returns the inode numbers of a link group.
func GroupRange(group rfs.InodeID) InodeRange {
	first := uint64(group &^ groupBit)
	return InodeRange{first, first + GroupSize}
}

// NameInGroup returns the name of an inode in the listing of its link group.
func NameInGroup(ino rfs.InodeID) string { return strconv.FormatUint(uint64(ino), 10) }

// Expected returns the inodes that an Unlink or a Rename expects under its names. 0: any.
func Expected(cmd *metapb.Command) [2]rfs.InodeID {
	if op := cmd.GetRename(); op != nil {
		return [...]rfs.InodeID{rfs.InodeID(op.GetInode()), rfs.InodeID(op.GetNewInode())}
	}
	return [...]rfs.InodeID{rfs.InodeID(cmd.GetUnlink().GetInode()), 0}
}
