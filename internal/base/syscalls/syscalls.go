// Package syscalls has the ways of making a system call that several packages share.
package syscalls

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"
)

// Again repeats a call for as long as a signal interrupts it. Go's runtime sends signals of its own, and they
// interrupt even calls on regular files if the mount cannot see its caller.
func Again(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Peer returns the process and the user at the other end of a connection, as the kernel saw them connect.
func Peer(conn *net.UnixConn) (cred *unix.Ucred, err error) {
	raw, err := conn.SyscallConn()
	if err != nil {
		return nil, err
	}
	if closed := raw.Control(func(fd uintptr) { cred, err = unix.GetsockoptUcred(int(fd), unix.SOL_SOCKET, unix.SO_PEERCRED) }); closed != nil {
		return nil, closed
	}
	return cred, err
}
