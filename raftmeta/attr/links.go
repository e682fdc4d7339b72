package attr

import (
	"strconv"

	"rfs"
	"rfs/raftmeta/metapb"
)

// Link groups. A file that has ever had a second name has no single parent, and its inode does not record which
// directories link to it. So no directory delegation can cover its attributes. Instead they are covered by the
// delegation of its link group, which consists of all such files among GroupSize consecutive inode numbers. Files that
// were created together, such as those of a software package, share a group.
//
// Sessions acquire, list and return a group like a directory. Its entries are named by their inode numbers. Only a
// group's delegations are stored.

const (
	// GroupSize is how many inode numbers a link group has.
	GroupSize = 1024
	// groupBit tells the number of a link group from that of an inode or a pack.
	groupBit = 1 << 46
)

// IsLinked reports whether the inode belongs to a link group.
func (a *Attr) IsLinked() bool { return a.Parent == 0 && a.Nlink > 0 && !a.IsDir() }

// CoveredBy returns the directory or link group whose delegation covers the attributes of a non-directory. It returns
// 0 if the inode has no name.
func (a *Attr) CoveredBy() rfs.InodeID {
	if a.IsLinked() {
		return GroupOf(a.Inode)
	}
	return a.Parent
}

// GroupOf returns the link group that contains an inode number.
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
