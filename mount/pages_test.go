package mount_test

import (
	"encoding/binary"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
)

// When a client's write has returned, no other client finds old bytes, whichever way they go: also by the pages that
// kernels keep for sendfile(2), splice(2) and mappings.
func TestPagesAreNeverOld(t *testing.T) {
	a, b := two(t)
	fd := open(t, create(t, a+"/f", make([]byte, 3*4096)...), unix.O_RDWR)
	shared, err := unix.Mmap(fd, 0, 3*4096, unix.PROT_READ, unix.MAP_SHARED)
	check(t, err)
	defer func() { check(t, unix.Munmap(shared)) }()
	private, err := unix.Mmap(fd, 0, 3*4096, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE)
	check(t, err)
	defer func() { check(t, unix.Munmap(private)) }()
	out, err := os.Create(t.TempDir() + "/out")
	check(t, err)
	defer out.Close()
	r, w, err := os.Pipe()
	check(t, err)
	defer r.Close()
	defer w.Close()
	p := make([]byte, 8)
	ways := map[string]func(off int64) uint64{
		"sendfile": func(off int64) uint64 {
			_, err := unix.Seek(int(out.Fd()), 0, unix.SEEK_SET)
			check(t, err)
			_, err = unix.Sendfile(int(out.Fd()), fd, &off, 8)
			check(t, err)
			_, err = out.ReadAt(p, 0)
			check(t, err)
			return binary.LittleEndian.Uint64(p)
		},
		"splice": func(off int64) uint64 {
			_, err := unix.Splice(fd, &off, int(w.Fd()), nil, 8, 0)
			check(t, err)
			_, err = r.Read(p)
			check(t, err)
			return binary.LittleEndian.Uint64(p)
		},
		"shared mapping":  func(off int64) uint64 { return binary.LittleEndian.Uint64(shared[off:]) },
		"private mapping": func(off int64) uint64 { return binary.LittleEndian.Uint64(private[off:]) },
		"read": func(off int64) uint64 {
			_, err := unix.Pread(fd, p, off)
			check(t, err)
			return binary.LittleEndian.Uint64(p)
		},
	}
	writer := open(t, b+"/f", unix.O_RDWR)
	old := map[string]int{}
	rounds := testseed.Steps[uint64](30, 100)
	for n := uint64(1); n <= rounds; n++ {
		off := int64(n%3) * 4096
		for _, get := range ways { // the kernel has the page
			get(off)
		}
		check(t, write(writer, binary.LittleEndian.AppendUint64(nil, n), off))
		for way, get := range ways {
			if get(off) != n {
				old[way]++
			}
		}
	}
	for way, n := range old {
		t.Errorf("%s: old bytes in %d of %d rounds", way, n, rounds)
	}
}
