package mount_test

import (
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestAFailedDirectWriteKeepsTheBytesOfOthers(t *testing.T) {
	const tooFar = 1 << 62
	a, b := two(t)
	buf := mapShared(t, open(t, "/dev/zero", unix.O_RDWR), 4096)
	var ring uintptr
	if _, _, e := unix.Syscall(unix.SYS_IO_SETUP, 8, uintptr(unsafe.Pointer(&ring)), 0); e != 0 {
		t.Skip("no asynchronous I/O here:", e)
	}
	defer func() { _, _, _ = unix.Syscall(unix.SYS_IO_DESTROY, ring, 0, 0) }()
	for name, c := range map[string]struct {
		dir   string
		flags int
	}{"/plain": {a, 0}, "/direct": {a, unix.O_DIRECT}, "/page": {again(t, a, "cache=page"), unix.O_DIRECT}} {
		fd := open(t, c.dir+name, unix.O_RDWR|unix.O_CREAT|c.flags)
		check(t, write(open(t, b+name, unix.O_WRONLY), []byte("theirs"), 0))
		request := &iocb{op: 1, fd: uint32(fd), buf: uint64(uintptr(unsafe.Pointer(&buf[0]))), n: 4096, off: tooFar}
		if _, _, e := unix.Syscall(unix.SYS_IO_SUBMIT, ring, 1, uintptr(unsafe.Pointer(&request))); e != 0 { // it waits at the end of a file
			t.Fatal(e)
		}
		runtime.KeepAlive(request)
		if write(fd, buf, tooFar) == nil {
			t.Fatal("a write beyond the largest size succeeds")
		}
		content(t, b+name, "theirs")
		check(t, unix.Ftruncate(fd, 3))
		content(t, b+name, "the")
	}
}
