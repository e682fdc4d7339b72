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
// The peer's pid could be reused by the time of a read. So the process is also held by a pidfd, and a read counts only
// if the pidfd shows afterwards that the peer still exists.
//
// Both processes must belong to the same user. Otherwise a peer could connect, exec a more privileged program under
// the same pid, and so make this process read that program's memory.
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
	if errors.Is(err, unix.ENOPROTOOPT) { // before Linux 6.5; the peer has just connected, so its pid is still valid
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
