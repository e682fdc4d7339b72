package attr

import "rfs"

// Clients identify the inodes in a snapshot by separate numbers, in which the snapshot's tag replaces the metadata
// shard.
const (
	// SnapshotsTag is the tag of the directory that lists the snapshots of an account.
	SnapshotsTag = 0x8000
	// FirstTag and LastTag bound the tags of snapshots.
	FirstTag, LastTag = SnapshotsTag + 1, users - 1
)

// SnapshotsDir is the name under which an account's top directory shows its snapshots, unless a real entry has that
// name. OtherSnapshotsDir is an alias.
const SnapshotsDir, OtherSnapshotsDir = ".snapshots", ".rfs-snapshots"

// InSnapshot returns the number of an inode in the snapshot with a tag.
func InSnapshot(tag uint32, ino rfs.InodeID) rfs.InodeID { return rfs.InodeID(tag)<<48 | ino }

// SnapshotOf is the inverse of InSnapshot. The tag of all other numbers is 0.
func SnapshotOf(id rfs.InodeID) (tag uint32, ino rfs.InodeID) {
	if tag = uint32(id.Shard()); tag < SnapshotsTag || tag > LastTag {
		return 0, id
	}
	return tag, id &^ InSnapshot(tag, 0)
}

// IsSnapshot reports whether a number is of an inode in a snapshot, or of the directory that lists snapshots.
func IsSnapshot(id rfs.InodeID) bool {
	tag, _ := SnapshotOf(id)
	return tag != 0
}
