package mount_test

import (
	"bytes"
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

// Two nodes have only read their writable mappings, and then store into the same page without msync.
func TestFirstStoresIntoLeasedMappings(t *testing.T) {
	a, b := two(t)
	const size = 1 << 20
	create(t, a+"/f", make([]byte, size)...)
	var maps [2][]byte
	for i, dir := range []string{a, b} {
		maps[i] = mapShared(t, open(t, dir+"/f", unix.O_RDWR), size)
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
	content(t, a+"/f", "ab"+string(make([]byte, size-2)))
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
