package attr

import (
	"strconv"

	"rfs"
)

// MaxPublished bounds the files of a metapb.Publish. They take a millisecond or two.
const MaxPublished = 64

// NoTrash is the extended attribute of a directory for which the trash keeps nothing: neither its entries nor the
// directory. Only root can set it, and it counts from cluster version 5 on.
const NoTrash = "trusted.rfs.no-trash"

// Stamp returns the text that ties the value of an extended attribute to one version of one file's bytes
// (Attr.Content). Neither a change of the bytes nor a copy of the file has the same.
func Stamp(ino rfs.InodeID, content uint64) string {
	_, ino = SnapshotOf(ino)
	return " @" + strconv.FormatUint(uint64(ino), 16) + "." + strconv.FormatUint(content, 16)
}
