package mount_test

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

func TestAMountOutlivesItsSession(t *testing.T) {
	s := mounttest.Expiring(t)
	root := s.Point(t, "mnt")
	open := func(name string, flags int) int {
		fd, err := unix.Open(root+name, flags|unix.O_CLOEXEC, 0o600)
		check(t, err)
		t.Cleanup(func() { _ = unix.Close(fd) })
		return fd
	}
	check(t, os.Mkdir(root+"/d", 0o755))
	dir, log := open("/d", unix.O_RDONLY), open("/d/log", unix.O_CREAT|unix.O_WRONLY|unix.O_APPEND)
	locked, removed := open("/locked", unix.O_CREAT|unix.O_RDWR), open("/removed", unix.O_CREAT|unix.O_RDWR)
	for _, fd := range []int{log, removed} {
		_, err := unix.Write(fd, []byte("one\n"))
		check(t, err)
		check(t, unix.Fsync(fd))
	}
	check(t, unix.Flock(locked, unix.LOCK_EX))
	check(t, unix.Unlink(root+"/removed"))
	check(t, unix.Fsync(open("/", unix.O_RDONLY)))
	_, err := unix.Write(locked, []byte("mine"))
	check(t, err)

	check(t, s.Do(mounttest.Request{Op: "expire"}))

	check(t, unix.Fsync(locked))
	content(t, root+"/locked", "mine")
	_, err = unix.Pread(removed, make([]byte, 4), 0)
	want(t, "read of a file that is gone", err, unix.EIO)
	_, err = unix.Write(log, []byte("two\n"))
	check(t, err)
	check(t, unix.Fsync(log))
	content(t, root+"/d/log", "one\ntwo\n")
	check(t, unix.Mkdirat(dir, "new", 0o755))
	want(t, "a second lock", unix.Flock(open("/locked", unix.O_RDWR), unix.LOCK_EX|unix.LOCK_NB), unix.EWOULDBLOCK)
}
