package mount_test

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
	"rfs/mount/mounttest"
)

// Long reads through FUSE are answered from the arena, and those of a ring on sockets go to their place if each shard
// has one cell of them.
func TestLongReadsWithoutCopy(t *testing.T) {
	const mib, copied = 1 << 20, `rfs_client_events_total{event="bytes_copied"}`
	s := mounttest.Own(t)
	dir := s.Mount(t, "lent", directReads(t))
	data := make([]byte, 9*mib+100)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	fd := open(t, create(t, dir+"/f", data...), unix.O_RDWR)
	buf, err := unix.Mmap(-1, 0, mib, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	check(t, err)
	defer unix.Munmap(buf)
	readAll := func() {
		t.Helper()
		for off := 0; off < len(data); off += mib {
			if n, err := unix.Pread(fd, buf, int64(off)); err != nil || !bytes.Equal(buf[:n], data[off:min(off+mib, len(data))]) {
				t.Fatalf("%d other bytes at %d: %v", n, off, err)
			}
		}
	}
	readAll() // the targets hear that the writes are complete
	before := measure(t, s)[copied]
	readAll()
	w := connect(t, dir)
	if n := w.do(ring.Read, w.bind(open(t, dir+"/f", unix.O_RDONLY|unix.O_DIRECT)), 256<<10, mib); n != 256<<10 || !bytes.Equal(w.region.Bytes[:n], data[mib:][:n]) {
		t.Fatalf("the ring reads %d other bytes", n)
	}
	if n := measure(t, s)[copied] - before; n != 0 {
		t.Errorf("%v bytes were copied", n)
	}
	copy(data[mib-2:], "dirty")
	check(t, write(fd, []byte("dirty"), mib-2))
	readAll()
}
