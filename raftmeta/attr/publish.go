package attr

import (
	"strconv"

	"rfs"
)

// MaxPublished bounds the files in a metapb.Publish. Applying that many takes a millisecond or two.
const MaxPublished = 64

// NoTrash is the extended attribute that exempts a directory and its entries from the trash. Only root can set it. It
// takes effect from cluster version 5 on.
const NoTrash = "trusted.rfs.no-trash"

// UploadPrefix begins the name of the directory with the parts of an unfinished upload. Even in a spread directory it
// stays in its parent's Raft group, so that the parts can be cloned.
const UploadPrefix = ".rfs-upload-"

// Stamp returns the text that ties the value of an extended attribute to one version of one file's bytes
// (Attr.Content). A modified file or a copy has a different stamp.
func Stamp(ino rfs.InodeID, content uint64) string {
	_, ino = SnapshotOf(ino)
	return " @" + strconv.FormatUint(uint64(ino), 16) + "." + strconv.FormatUint(content, 16)
}
