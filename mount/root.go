package mount

import (
	"encoding/binary"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
)

// A mount can show a single subdirectory of the file system, such as the space of a job. The kernel knows its root by
// the number 1, and all other inodes by what the mount has told it. So it is enough to put the directory's number into
// requests for inode 1.
//
// Nothing outside that directory is reachable. The kernel resolves ".." itself and stops at the root.
// open_by_handle_at(2) works only for inodes that the kernel has cached, because the mount does not offer
// FUSE_EXPORT_SUPPORT.

// enterRoot changes a request for inode 1 into one for the mount's root.
func enterRoot(in []byte, root uint64) {
	const body = int(unsafe.Sizeof(fuse.InHeader{}))
	h := (*fuse.InHeader)(unsafe.Pointer(unsafe.SliceData(in)))
	if h.NodeId == fuse.FUSE_ROOT_ID {
		h.NodeId = root
	}
	if b := in[body:]; h.Opcode == opRename || h.Opcode == opRename2 {
		if binary.NativeEndian.Uint64(b) == fuse.FUSE_ROOT_ID { // the new directory
			binary.NativeEndian.PutUint64(b, root)
		}
	}
}
