package link

import (
	"encoding/binary"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// A lull lets a goroutine wait until the process has caught up with its work. Go's scheduler polls the network when a
// processor has nothing to run, and otherwise every 10 ms. The kernel reports descriptors in the order in which they
// became ready. So an event on a descriptor of its own wakes the goroutine after the readers of all sockets that have
// data now. runtime.Gosched would let it run again before any of these.
type lull struct {
	file *os.File // an eventfd; it is never read, since each write is a new edge
	raw  syscall.RawConn

	signalled bool
	step      func(fd uintptr) bool // signal, bound once so that wait allocates nothing
}

func newLull() (*lull, error) {
	fd, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	l := &lull{file: os.NewFile(uintptr(fd), "lull")}
	l.step = l.signal
	if l.raw, err = l.file.SyscallConn(); err != nil {
		l.file.Close()
		return nil, err
	}
	return l, nil
}

// wait may be called by one goroutine at a time.
func (l *lull) wait() {
	l.signalled = false
	_ = l.raw.Read(l.step) // an error only ends the wait early
}

// signal raises the event when it is first called, and reports the end of the wait when it is called again.
func (l *lull) signal(fd uintptr) (done bool) {
	if l.signalled {
		return true
	}
	var one [8]byte
	binary.NativeEndian.PutUint64(one[:], 1)
	_, err := unix.Write(int(fd), one[:])
	l.signalled = true
	return err != nil
}
