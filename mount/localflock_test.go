package mount_test

import (
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// With localflock the kernel keeps the locks, so that they end with a close of which the mount hears nothing.
func TestLocalLocksNeedNoFlush(t *testing.T) {
	s, root := mounttest.Shared(t)
	dir := s.Mount(t, "localflock", "localflock")
	path := create(t, dir+"/localflock", 'a')
	defer unix.Unlink(path)
	holder, here, there := newLocker(t, path), newLocker(t, path), newLocker(t, root+"/localflock")
	for _, command := range []string{"setlk w 0 0", "flock ex nb"} {
		holder.want(command, "ok")
		here.want(command, "EAGAIN")
		there.want(command, "ok")
	}
	holder.want("dup", "ok") // it opens the file for reading, and closes it
	here.want("setlk w 0 0", "ok")

	w := connect(t, dir)
	for _, flags := range []int{unix.O_RDONLY, unix.O_WRONLY} {
		_, err := w.Bind(open(t, path, flags))
		want(t, "bind of a small file", err, unix.EOPNOTSUPP)
	}
	check(t, unix.Truncate(path, 1<<20))
	w.bind(open(t, path, unix.O_RDONLY))
}
