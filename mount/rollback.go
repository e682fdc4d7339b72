package mount

import (
	"slices"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"
)

// If an asynchronous write, or one with O_DIRECT, fails beyond the end of a file, the kernel may truncate the file to
// the size that it has cached (fuse_direct_IO). That would destroy all that other clients have written behind it. The
// SETATTR is the same as that of ftruncate(2), so the mount asks /proc for the thread's system call, and refuses it.
// The kernel ignores that error.

var writingCalls = []int{
	unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PWRITE64, unix.SYS_PWRITEV, unix.SYS_PWRITEV2, unix.SYS_IO_SUBMIT,
}

// noteFailure is called after a WRITE with these flags has failed, or was short.
func (f *file) noteFailure(flags uint32) {
	if flags&unix.O_DIRECT != 0 || f.direct && f.Shared() {
		f.mayRollBack.Store(true)
	}
}

// isRollback reports whether a SETATTR with a size comes from a failed write. If /proc does not tell, the first one
// after such a write counts, even if a program has sent it.
func (fs *fileSystem) isRollback(in *fuse.SetAttrIn) bool {
	id, _ := in.GetFh()
	f, ok := fs.files.get(id)
	if !ok {
		return false
	}
	hasFailed := f.mayRollBack.Swap(false)
	if int64(in.Size) >= f.Size() && !f.Shared() { // it cuts nothing off
		return false
	}
	call := systemCall(in.Pid)
	return slices.Contains(writingCalls, call) || hasFailed && call != unix.SYS_FTRUNCATE
}
