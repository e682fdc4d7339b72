package mount_test

import (
	"bytes"
	"fmt"
	"testing"

	"golang.org/x/sys/unix"
)

func TestCachedPagesOutlastOtherChanges(t *testing.T) {
	a, b := two(t)
	data := bytes.Repeat([]byte("old "), 1<<18)
	fd := cachedFile(t, a+"/f", b+"/f", data)
	w := open(t, a+"/f", unix.O_WRONLY)
	eventually(t, "page that outlasts 20 writes at the end", func() bool { // its lease may run out on a slow machine
		for i := range 21 {
			if check(t, write(w, []byte("more"), int64(len(data)+4*i))); i == 0 {
				readInSteps(t, fd, 0, 1, 1)
			}
			check(t, unix.Fsync(w))
		}
		return hasPage(t, fd)
	})
	check(t, write(w, []byte("new"), 0))
	if got := readInSteps(t, fd, 0, 4, 4); string(got) != "new " {
		t.Errorf("read %q", got)
	}
}

// The first stores show while an older lease of another file still holds, so they have not waited for theirs to end.
func TestFirstStoresIntoLeasedMappings(t *testing.T) {
	a, b := two(t)
	round := 0
	eventually(t, "lease that outlasts the stores", func() bool { // it may run out on a slow machine
		round++
		older, name := fmt.Sprint("/older", round), fmt.Sprint("/f", round)
		w := syncedZeros(t, a+older, 1<<20)
		fd := open(t, b+older, unix.O_RDONLY)
		check(t, write(w, []byte("shared"), 1<<20))
		readInSteps(t, fd, 0, 1, 1)
		storeAfterReading(t, a+name, b+name)
		return hasPage(t, fd)
	})
}

// syncedZeros returns a new file whose size other nodes find at once. A node that has seen a lower size leases no pages
// beyond it for 1 s.
func syncedZeros(t *testing.T, path string, size int) (fd int) {
	t.Helper()
	fd = open(t, path, unix.O_WRONLY|unix.O_CREAT)
	check(t, write(fd, make([]byte, size), 0))
	check(t, unix.Fsync(fd))
	return fd
}

// storeAfterReading has two nodes read their writable mappings, and then store into the same page without msync.
func storeAfterReading(t *testing.T, a, b string) {
	t.Helper()
	const size = 1 << 20
	syncedZeros(t, a, size)
	var maps [2][]byte
	for i, path := range []string{a, b} {
		maps[i] = mapShared(t, open(t, path, unix.O_RDWR), size)
	}
	for _, m := range [][]byte{maps[0], maps[1], maps[0]} {
		if bytes.Count(m, []byte{0}) != size {
			t.Fatal("the file has other bytes than zeros")
		}
	}
	maps[0][0], maps[1][1] = 'a', 'b'
	for _, m := range maps {
		eventually(t, "both stores", func() bool { return string(m[:2]) == "ab" })
	}
	content(t, a, "ab"+string(make([]byte, size-2)))
}

func TestAStoreRefillsAHoleInALeasedMapping(t *testing.T) {
	a, b := two(t)
	data := bytes.Repeat([]byte("x"), 1<<20)
	create(t, a+"/f", data...)
	fd := open(t, b+"/f", unix.O_RDWR)
	check(t, write(open(t, a+"/f", unix.O_WRONLY), data[:1], 0))
	m := mapShared(t, fd, len(data))
	was := m[1]
	check(t, unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, 1, 1))
	m[1] = was
	check(t, unix.Msync(m, unix.MS_SYNC))
	check(t, same(a+"/f", data, "the file"))
}
