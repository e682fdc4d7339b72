// Package syscalls contains system call wrappers that several packages share.
package syscalls

import (
	"errors"
	"net"

	"golang.org/x/sys/unix"
)

// Again retries a call while it fails with EINTR. Go's runtime sends signals of its own. They interrupt even calls on
// regular files, if these are on an rfs mount that cannot see the calling process.
func Again(call func() error) error {
	for {
		if err := call(); !errors.Is(err, unix.EINTR) {
			return err
		}
	}
}

// Peer returns the credentials that the process at the other end of conn had when the connection was made.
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
