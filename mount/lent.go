package mount

import (
	"sync"
	"unsafe"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/internal/base/zerocopy"
)

// A lentAnswer answers a READ straight from the cells of the arena: the kernel's copy to the program is then the only
// one.
type lentAnswer struct {
	loan zerocopy.Loan
	head fuse.OutHeader
	iov  []unix.Iovec
}

var lentAnswers = sync.Pool{New: func() any { return new(lentAnswer) }}

// answered is a pseudo-status, which tells the worker that the handler has already sent the reply.
const answered fuse.Status = 1 << 20

// worthLoan reports whether a READ is faster if answered straight from the arena. The arena's buffers are not offset
// by skew, so the kernel's copy is fast only into a page-aligned destination. That is certain for the page cache, and
// for a request of the maximum size.
func (fs *fileSystem) worthLoan(in *fuse.ReadIn) bool {
	forCache := in.ReadFlags&fuse.READ_LOCKOWNER == 0
	return (int(in.Size) == fs.fullRead || forCache && in.Size > smallFile) && in.Offset%pageSize <= pageSize-skew
}

// answerLent writes an answer. The kernel has copied the cells when it returns.
func (d *device) answerLent(unique uint64, a *lentAnswer) {
	a.head, a.iov = fuse.OutHeader{Unique: unique}, a.iov[:0]
	a.add(unsafe.Slice((*byte)(unsafe.Pointer(&a.head)), outHeader))
	for _, cell := range a.loan.Cells {
		a.add(cell)
	}
	if _, _, errno := unix.Syscall(unix.SYS_WRITEV, uintptr(d.fd), uintptr(unsafe.Pointer(&a.iov[0])), uintptr(len(a.iov))); errno != 0 {
		d.checkAnswer(errno)
	}
}

func (a *lentAnswer) add(b []byte) {
	v := unix.Iovec{Base: &b[0]}
	v.SetLen(len(b))
	a.iov, a.head.Length = append(a.iov, v), a.head.Length+uint32(len(b))
}
