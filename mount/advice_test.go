package mount_test

import (
	"bytes"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// A range that a direct handle announces is read once. A mapping of that handle still gets all bytes.
func TestAnnouncedRangesAreReadOnce(t *testing.T) {
	const at, n = 3 << 12, 101 << 12
	if !mapsDirectHandles(t) {
		t.Skip("all reads use the page cache")
	}
	s, _ := mounttest.Shared(t)
	m, data := s.Mount(t, "advice", ""), bytes.Repeat([]byte("columns"), 100_000)
	path := create(t, m+"/advice", data...)
	defer os.Remove(path)
	check(t, os.Truncate(path, 1<<30))
	fd := open(t, path, unix.O_RDONLY)
	mapped, err := unix.Mmap(fd, 0, len(data), unix.PROT_READ, unix.MAP_PRIVATE)
	check(t, err)
	defer func() { check(t, unix.Munmap(mapped)) }()
	readInSteps(t, fd, 0, 8, 8)
	check(t, unix.Fadvise(fd, at, n, unix.FADV_WILLNEED))
	if !bytes.Equal(readInSteps(t, fd, at, at+n, n), data[at:at+n]) {
		t.Error("the announced bytes are wrong")
	}
	if mapped[at] != data[at] { // this waits for the READ of the range
		t.Error("the first announced page is wrong")
	}
	has := make([]byte, 1)
	if check(t, mincore(mapped[at+n-4096:at+n], has)); has[0]&1 != 0 {
		t.Error("the kernel has got the last announced page")
	}
	if !bytes.Equal(mapped, data) {
		t.Error("the mapped bytes are wrong")
	}
}
