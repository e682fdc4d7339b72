package mount_test

import (
	"testing"

	"golang.org/x/sys/unix"
)

// st_blocks is what was written, at least: programs take a file for sparse, or empty, by it.
func TestBlocksOfASparseFile(t *testing.T) {
	d := posix(t)
	fd := open(t, d+"/f", unix.O_CREAT|unix.O_RDWR)
	const size = 1 << 30
	blocks := func(what string, least, most int64) {
		t.Helper()
		if st := fstat(t, fd); st.Size != size || st.Blocks*512 < least || st.Blocks*512 > most {
			t.Errorf("%s: %d bytes take %d blocks, want %d to %d bytes", what, st.Size, st.Blocks, least, most)
		}
	}
	check(t, unix.Ftruncate(fd, size))
	blocks("never written", 0, 0)
	check(t, write(fd, []byte("x"), size/2))
	blocks("one byte", 1, 4096)
	check(t, write(fd, random(1, 1<<20), 5))
	blocks("a mebibyte more", 1<<20, 2<<20)
	check(t, unix.Fsync(fd))
	blocks("synced", 1<<20, 2<<20)
}

// The blocks of a file count what fallocate has added, so that they do not grow when it is written.
func TestBlocksAfterFallocate(t *testing.T) {
	fd := open(t, posix(t)+"/f", unix.O_CREAT|unix.O_RDWR)
	const size = 3 << 20
	check(t, unix.Fallocate(fd, 0, 0, size))
	before := fstat(t, fd).Blocks
	check(t, write(fd, random(1, 1<<20), 5))
	check(t, unix.Fsync(fd))
	if after := fstat(t, fd).Blocks; before*512 < size || after != before {
		t.Errorf("%d bytes take %d blocks, and %d after a write", size, before, after)
	}
}
