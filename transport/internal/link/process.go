package link

import (
	"cmp"
	"errors"
	"net"
	"os"
	"runtime"

	"golang.org/x/sys/unix"

	"rfs/internal/base/syscalls"
)

// A process is the peer on a Unix socket, whose memory this process may read.
//
// The system may give the peer's number to another process by the time of a read. So a
// descriptor stands for the peer, and a read counts only if the peer has not been reaped
// by then: until that, its number stays its own.
//
// Both processes must belong to the same user. A process of another user could connect and
// then execute a program with more rights, which keeps the number, and so make this
// process read that program's memory.
type process struct {
	pid, pin int
}

// peerProcess returns the peer on uc, or nil if this process must not or cannot read its memory.
func peerProcess(uc *net.UnixConn) *process {
	cred, err := syscalls.Peer(uc)
	if err != nil || cred.Pid <= 0 || int(cred.Uid) != os.Geteuid() {
		return nil
	}
	pin, err := peerPIDFD(uc)
	if errors.Is(err, unix.ENOPROTOOPT) { // before Linux 6.5; the peer connected a moment ago and still has its number
		pin, err = unix.PidfdOpen(int(cred.Pid), 0)
	}
	if err != nil {
		return nil
	}
	p := &process{int(cred.Pid), pin}
	runtime.AddCleanup(p, func(fd int) { _ = unix.Close(fd) }, pin)
	return p
}

func peerPIDFD(uc *net.UnixConn) (fd int, err error) {
	raw, err := uc.SyscallConn()
	if err != nil {
		return 0, err
	}
	cerr := raw.Control(func(s uintptr) { fd, err = unix.GetsockoptInt(int(s), unix.SOL_SOCKET, unix.SO_PEERPIDFD) })
	return fd, cmp.Or(cerr, err)
}

// read calls process_vm_readv(2).
func (p *process) read(local []unix.Iovec, remote []unix.RemoteIovec) (int, error) {
	n, err := unix.ProcessVMReadv(p.pid, local, remote, 0)
	if err == nil {
		err = unix.PidfdSendSignal(p.pin, 0, nil, 0)
	}
	runtime.KeepAlive(p)
	return n, err
}
