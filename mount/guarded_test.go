package mount_test

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

const counts = 16

// countRole counts in a mapping of os.Args[1] and in one of os.Args[2] by turns, under a lock of the kind os.Args[3].
// It calls no msync.
func countRole() error {
	var fds [2]int
	var maps [2][]byte
	for i := range fds {
		var err error
		if fds[i], err = unix.Open(os.Args[1+i], unix.O_RDWR, 0); err != nil {
			return err
		}
		if maps[i], err = unix.Mmap(fds[i], 0, 4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED); err != nil {
			return err
		}
	}
	lock := func(fd int, kind int16) error {
		if os.Args[3] == "flock" {
			return unix.Flock(fd, map[int16]int{unix.F_WRLCK: unix.LOCK_EX, unix.F_RDLCK: unix.LOCK_SH, unix.F_UNLCK: unix.LOCK_UN}[kind])
		}
		for {
			if err := unix.FcntlFlock(uintptr(fd), unix.F_SETLKW, &unix.Flock_t{Type: kind}); !errors.Is(err, unix.EINTR) {
				return err
			}
		}
	}
	tryRead := func(fd int) error {
		if os.Args[3] == "flock" {
			return unix.Flock(fd, unix.LOCK_SH|unix.LOCK_NB)
		}
		return unix.FcntlFlock(uintptr(fd), unix.F_SETLK, &unix.Flock_t{Type: unix.F_RDLCK})
	}
	for n := range uint32(counts) {
		fd, m, otherFd, other := fds[n%2], maps[n%2], fds[1-n%2], maps[1-n%2]
		if err := lock(fd, unix.F_WRLCK); err != nil {
			return err
		}
		if got := binary.LittleEndian.Uint32(m); got != n {
			return fmt.Errorf("the counter is %d under the lock, want %d", got, n)
		}
		early := binary.LittleEndian.Uint32(other) // the other kernel now has an old page
		binary.LittleEndian.PutUint32(m, n+1)
		if n%4 < 2 { // a write lock also ends when it becomes a read lock
			if err := errors.Join(lock(fd, unix.F_RDLCK), tryRead(otherFd)); err != nil {
				return err
			}
			if got := binary.LittleEndian.Uint32(other); got != n+1 {
				return fmt.Errorf("a reader sees %d, and saw %d before its lock; want %d", got, early, n+1)
			}
		}
		if err := errors.Join(lock(fd, unix.F_UNLCK), lock(otherFd, unix.F_UNLCK)); err != nil {
			return err
		}
	}
	return nil
}

func TestLocksGuardStoresThroughMappings(t *testing.T) {
	s, root := mounttest.Shared(t)
	for _, cache := range []string{"none", "page"} {
		if cache == "none" && !mapsDirectHandles(t) {
			cache = "auto"
		}
		a, b := s.Mount(t, "a-"+cache, "cache="+cache), s.Mount(t, "b-"+cache, "cache="+cache)
		for _, kind := range []string{"flock", "fcntl"} {
			const name = "/counter"
			create(t, root+name, make([]byte, 4096)...)
			if out, err := play(t, "count", a+name, b+name, kind).CombinedOutput(); err != nil {
				t.Errorf("cache=%s, %s: %v: %s", cache, kind, err, out)
			}
			check(t, os.Remove(root+name))
		}
	}
}
