package mount_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

const limitedUser, aioReads, aioBytes = 4711, 12, 128 << 10

// A limited user has more asynchronous reads than the kernel sends at a time. Another user can still map a file, and the
// limited program ends when it is killed.
func TestLimitedReadsHoldNobodyUp(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to be two users")
	}
	s := mounttest.Own(t)
	limit := func(rate int) {
		check(t, s.Do(mounttest.Request{Op: "limit", Target: limitedUser, Options: strconv.Itoa(rate)}))
	}
	limit(1)
	dir, want := s.Mount(t, "a", "max_background=4"), bytes.Repeat([]byte{7}, aioReads*aioBytes)
	for _, name := range []string{"limited", "other"} {
		check(t, os.WriteFile(filepath.Join(dir, name), want, 0o644))
	}
	direct, err := os.OpenFile(filepath.Join(dir, "limited"), os.O_RDONLY|unix.O_DIRECT, 0)
	check(t, err)
	defer direct.Close()
	cmd := play(t, "aio")
	cmd.ExtraFiles = []*os.File{direct}
	out, err := cmd.StdoutPipe()
	check(t, err)
	check(t, cmd.Start())
	defer limit(0)
	defer func() { _ = cmd.Process.Kill() }()
	finishes := func(what string, f func()) {
		t.Helper()
		done := make(chan struct{})
		go func() { f(); close(done) }()
		eventually(t, what, func() bool {
			select {
			case <-done:
				return true
			default:
				return false
			}
		})
	}
	finishes("the start of all reads", func() { _, err = out.Read(make([]byte, 1)) })
	check(t, err)

	f, err := os.Open(filepath.Join(dir, "other"))
	check(t, err)
	defer f.Close()
	mapped, err := unix.Mmap(int(f.Fd()), 0, len(want), unix.PROT_READ, unix.MAP_PRIVATE)
	check(t, err)
	finishes("another user's page faults", func() { _ = unix.Madvise(mapped, unix.MADV_POPULATE_READ) })
	if !bytes.Equal(mapped, want) {
		t.Error("the mapping has other bytes")
	}
	check(t, unix.Munmap(mapped))

	check(t, cmd.Process.Kill())
	finishes("the end of the killed program", func() { _ = cmd.Wait() })
}

// aioRole starts asynchronous reads of descriptor 3 as limitedUser until some do not end. It then says so, and
// waits to be killed.
func aioRole() error {
	buf, err := unix.Mmap(-1, 0, aioBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return err
	}
	runtime.LockOSThread()
	if err := unix.Setfsuid(limitedUser); err != nil {
		return err
	}
	var ring uintptr
	if _, _, e := syscall.Syscall(unix.SYS_IO_SETUP, aioReads, uintptr(unsafe.Pointer(&ring)), 0); e != 0 {
		return e
	}
	all := make([]*iocb, aioReads)
	for i := range all {
		all[i] = &iocb{fd: 3, buf: uint64(uintptr(unsafe.Pointer(&buf[0]))), n: aioBytes, off: uint64(i * aioBytes)}
	}
	events, patience := new([aioReads][4]uint64), &unix.Timespec{Nsec: 100e6}
	for ended := uintptr(aioReads); ended == aioReads; { // the mount may not know the limit yet
		if _, _, e := syscall.Syscall(unix.SYS_IO_SUBMIT, ring, aioReads, uintptr(unsafe.Pointer(&all[0]))); e != 0 {
			return e
		}
		ended, _, _ = syscall.Syscall6(unix.SYS_IO_GETEVENTS, ring, aioReads, aioReads,
			uintptr(unsafe.Pointer(events)), uintptr(unsafe.Pointer(patience)), 0)
	}
	fmt.Println()
	for {
		_ = unix.Pause()
	}
}

// An iocb is that of linux/aio_abi.h. The operation 0 reads, and 1 writes.
type iocb struct {
	_         [2]uint64
	op, _     uint16
	fd        uint32
	buf, n    uint64
	off, _, _ uint64
}
