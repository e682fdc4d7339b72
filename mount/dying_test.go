package mount_test

import (
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// A drop of pages waits for a read-ahead that has outlasted its program, and that waits for stopped targets.
func TestUnmountBesideAStuckReadAhead(t *testing.T) {
	const size, targets = 1 << 20, 7
	s := mounttest.Own(t)
	path := s.Point(t, "mnt") + "/f"
	fd, err := unix.Open(create(t, path, random(1, size)...), unix.O_RDONLY, 0)
	check(t, err)
	check(t, errors.Join(unix.Fsync(fd), unix.Close(fd)))
	dir := s.Mount(t, "reader", "")
	fd, err = unix.Open(dir+"/f", unix.O_RDONLY, 0)
	check(t, err)
	for i := range targets {
		check(t, s.Do(mounttest.Request{Op: "stop", Target: i}))
	}
	check(t, errors.Join(unix.Fadvise(fd, 0, size, unix.FADV_WILLNEED), unix.Close(fd)))
	open(t, path, unix.O_WRONLY) // recalls the reader's pages
	check(t, s.Do(mounttest.Request{Op: "unmount", Dir: dir}))
}
