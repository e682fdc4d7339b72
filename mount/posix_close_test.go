package mount_test

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// The locks of an open file are gone when its last close returns, though the kernel tells the mount of it later.
func TestLocksEndWithTheClose(t *testing.T) {
	f := create(t, posix(t)+"/f")
	other := open(t, f, unix.O_RDWR)
	ofd := func(fd, cmd int, typ int16, start int64) (int16, error) {
		l := unix.Flock_t{Type: typ, Start: start, Len: 1}
		err := unix.FcntlFlock(uintptr(fd), cmd, &l)
		return l.Type, err
	}
	for i := range int64(150) {
		fd, err := unix.Open(f, unix.O_RDWR|unix.O_CLOEXEC, 0)
		check(t, err)
		_, err = ofd(fd, unix.F_OFD_SETLK, unix.F_WRLCK, i)
		check(t, err)
		check(t, unix.Flock(fd, unix.LOCK_EX|unix.LOCK_NB))
		check(t, unix.Close(fd))
		switch i % 3 {
		case 0:
			if typ, err := ofd(other, unix.F_OFD_GETLK, unix.F_WRLCK, i); err != nil || typ != unix.F_UNLCK {
				t.Fatalf("round %d: a lock of type %d is left, %v", i, typ, err)
			}
		case 1:
			_, err := ofd(other, unix.F_OFD_SETLK, unix.F_WRLCK, i)
			check(t, err)
		}
	}
}

// Whoever is not in a file's group takes its set-group-ID bit away with any change of its bytes, also without the
// group's execute bit.
func TestSetGIDGoesWithoutGroupExecute(t *testing.T) {
	d := posix(t)
	fallocate := func(mode uint32) func(int) error {
		return func(fd int) error { return unix.Fallocate(fd, mode, 0, 10) }
	}
	for what, change := range map[string]func(fd int) error{
		"write":     func(fd int) error { return write(fd, []byte("y"), 0) },
		"truncate":  func(fd int) error { return unix.Ftruncate(fd, 5) },
		"fallocate": fallocate(0),
		"punch":     fallocate(unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE),
		"zero":      fallocate(unix.FALLOC_FL_ZERO_RANGE),
	} {
		for _, c := range []struct {
			uid, gid      int
			before, after uint32
		}{{other, other, 0o6666, 0o666}, {other, other, 0o2766, 0o766}, {other, me, 0o6666, 0o2666}, {0, 0, 0o6666, 0o6666}} {
			f := create(t, d+"/"+what, 'x')
			check(t, os.Chown(f, me, me))
			check(t, unix.Chmod(f, c.before))
			asUser(t, c.uid, c.gid, func() { want(t, what, change(open(t, f, unix.O_WRONLY)), 0) })
			mode(t, f, c.after)
		}
	}
}
