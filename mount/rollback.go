package mount

import (
	"slices"
	"sync/atomic"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// If a write with O_DIRECT fails beyond the end of a file, the kernel may truncate the file to the size that it has
// cached (fuse_direct_IO). That would destroy all that other clients have written behind it. The SETATTR is the same as
// that of ftruncate(2), so the mount asks /proc for the thread's system call, and refuses it. The kernel ignores that.

// A rollback holds a handle's signs of such a truncation.
type rollback struct {
	isPossible atomic.Bool // the handle has had O_DIRECT
	hasFailed  atomic.Bool // a write with O_DIRECT has, since the last truncation
}

var writingCalls = []int{
	unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PWRITE64, unix.SYS_PWRITEV, unix.SYS_PWRITEV2, unix.SYS_IO_SUBMIT,
}

// note is called for the open and for each WRITE.
func (r *rollback) note(flags uint32, failed bool) {
	if flags&unix.O_DIRECT != 0 {
		if setOnce(&r.isPossible); failed {
			setOnce(&r.hasFailed)
		}
	}
}

// isRollback reports whether a SETATTR with a size comes from a failed write. If /proc does not tell, the first one
// after such a write counts, even if a program has sent it.
func (fs *fileSystem) isRollback(in *fuse.SetAttrIn) bool {
	id, _ := in.GetFh()
	f, ok := fs.files.get(id)
	if !ok || !f.rollback.isPossible.Load() {
		return false
	}
	call, hasFailed := systemCall(in.Pid), f.rollback.hasFailed.Swap(false)
	return slices.Contains(writingCalls, call) || hasFailed && call != unix.SYS_FTRUNCATE
}
