package ondemand

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// reservePort returns a free TCP port. Until the socket is closed, Linux gives the port neither to a connection nor to
// a program that asks for any port. A listener that names it can still have it, because the socket does not listen.
func reservePort() (port int, socket *os.File, err error) {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, nil, os.NewSyscallError("socket", err)
	}
	socket = os.NewFile(uintptr(fd), "port")
	err = errors.Join(unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1), unix.Bind(fd, new(unix.SockaddrInet4)))
	name, nameErr := unix.Getsockname(fd)
	if bound, ok := name.(*unix.SockaddrInet4); ok && err == nil {
		return bound.Port, socket, nil
	}
	return 0, nil, os.NewSyscallError("bind", errors.Join(err, nameErr, socket.Close()))
}
