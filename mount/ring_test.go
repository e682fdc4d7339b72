package mount_test

import (
	"bytes"
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/mountapi/ring"
	"rfs/mount/mounttest"
)

// A shortWay is a session with one ring and one region.
type shortWay struct {
	*ring.Session
	t      *testing.T
	ring   *ring.Ring
	region *ring.Region
}

func connect(t *testing.T, dir string) *shortWay {
	t.Helper()
	s, err := ring.Connect(open(t, dir, unix.O_RDONLY))
	check(t, err)
	w := &shortWay{Session: s, t: t}
	w.ring, err = s.NewRing(64)
	check(t, err)
	w.region, err = s.NewRegion(4 << 20)
	check(t, err)
	t.Cleanup(func() { check(t, errors.Join(w.ring.Close(), w.region.Close(), s.Close())) })
	return w
}

func (w *shortWay) bind(fd int) uint32 {
	w.t.Helper()
	file, err := w.Bind(fd)
	check(w.t, err)
	return file
}

func (w *shortWay) do(op uint8, file uint32, n int, off int64) int64 {
	w.t.Helper()
	done, err := w.ring.Do(ring.Request{Op: op, File: file, Region: w.region.ID, Length: uint32(n), Offset: uint64(off)})
	check(w.t, err)
	return done.Result
}

// write wants a write to have a result.
func (w *shortWay) write(file uint32, p []byte, off int64, want int64) {
	w.t.Helper()
	if got := w.do(ring.Write, file, copy(w.region.Bytes, p), off); got != want {
		w.t.Fatalf("a write of %d bytes at %d has the result %d, want %d", len(p), off, got, want)
	}
}

func TestRingAndKernelSeeTheSameBytes(t *testing.T) {
	a, b := two(t)
	a = again(t, a, directReads(t))
	w := connect(t, a)
	fd := open(t, a+"/f", unix.O_RDWR|unix.O_CREAT)
	file, other := w.bind(fd), open(t, b+"/f", unix.O_RDWR)
	data := bytes.Repeat([]byte("0123456789abcde"), 200_000)
	w.write(file, data, 0, int64(len(data)))
	content(t, b+"/f", string(data))
	for _, through := range []int{fd, other} {
		data[100]++
		check(t, write(through, data[100:101], 100))
		if n := w.do(ring.Read, file, len(w.region.Bytes), 5); !bytes.Equal(w.region.Bytes[:max(n, 0)], data[5:]) {
			t.Fatalf("the ring reads %d other bytes", n)
		}
	}
	if n := w.do(ring.Read, file, 1, int64(len(data))); n != 0 {
		t.Fatalf("a read at the end has the result %d", n)
	}
}

// The kernel keeps the attributes of a new file, and asks for no size before it faults a page in.
func TestKernelLearnsOfWritesByRing(t *testing.T) {
	dir, _ := two(t)
	w := connect(t, dir)
	for i, size := range []int{1, 100, 4096, 4097, 70_000} {
		path := dir + "/" + string(rune('a'+i))
		fd := open(t, path, unix.O_WRONLY|unix.O_CREAT)
		file, before := w.bind(fd), fstat(t, fd)
		w.write(file, bytes.Repeat([]byte{1}, size), 0, int64(size))
		if st := fstat(t, fd); st.Size != int64(size) || st.Mtim == before.Mtim {
			t.Fatalf("after a write of %d bytes the size is %d, and the mtime went from %v to %v", size, st.Size, before.Mtim, st.Mtim)
		}
		m, err := unix.Mmap(open(t, path, unix.O_RDONLY), 0, 3*size, unix.PROT_READ, unix.MAP_SHARED)
		check(t, err)
		for round := byte(2); round <= 3; round++ {
			_ = bytes.Count(m[:size], []byte{1}) // the kernel has the pages
			data := bytes.Repeat([]byte{round}, int(round)*size)
			if w.write(file, data, 0, int64(len(data))); !bytes.Equal(m[:len(data)], data) {
				t.Fatalf("the mapping lacks a write of %d bytes", len(data))
			}
		}
		check(t, unix.Munmap(m))
	}
}

func TestRingLeavesDoubtfulFilesToTheKernel(t *testing.T) {
	dir, _ := two(t)
	w := connect(t, dir)
	fd, err := unix.Open(create(t, dir+"/mapped", 'a'), unix.O_RDWR|unix.O_CLOEXEC, 0)
	check(t, err)
	file := w.bind(fd)
	m, err := unix.Mmap(fd, 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err)
	m[0] = 'b'
	if got := w.do(ring.Read, file, 1, 0); got != ring.Mapped {
		t.Errorf("a read of a dirty page has the result %d", got)
	}
	w.write(file, []byte("c"), 0, ring.Mapped)
	open(t, dir+"/mapped", unix.O_RDONLY) // the kernel keeps the pages
	check(t, errors.Join(unix.Munmap(m), unix.Close(fd)))
	eventually(t, "read by ring after the end of the mapping", func() bool { // its RELEASE may be on its way
		fd, err := unix.Open(dir+"/mapped", unix.O_RDWR|unix.O_CLOEXEC, 0)
		check(t, err)
		defer unix.Close(fd)
		return w.do(ring.Read, w.bind(fd), 1, 0) == 1 && w.region.Bytes[0] == 'b'
	})

	fd = open(t, create(t, dir+"/program", 'a'), unix.O_WRONLY)
	file = w.bind(fd)
	w.write(file, []byte("b"), 0, 1)
	check(t, unix.Fchmod(fd, 0o4755))
	w.write(file, []byte("c"), 0, ring.Privileged)
	content(t, dir+"/program", "b")
}

func TestRingObeysTheOpen(t *testing.T) {
	dir, _ := two(t)
	w := connect(t, dir)
	path := create(t, dir+"/f", 'a')
	w.write(w.bind(open(t, path, unix.O_RDONLY|unix.O_TRUNC)), []byte("b"), 0, -int64(unix.EBADF))
	if got := w.do(ring.Read, w.bind(open(t, path, unix.O_WRONLY)), 1, 0); got != -int64(unix.EBADF) {
		t.Errorf("a read of a file that is open for writing has the result %d", got)
	}
	_, err := w.Bind(open(t, path, unix.O_PATH))
	want(t, "bind with O_PATH", err, unix.EBADF)
	_, err = w.Bind(open(t, dir, unix.O_RDONLY))
	want(t, "bind of a directory", err, unix.EISDIR)

	fd := open(t, path, unix.O_RDWR)
	file := w.bind(fd)
	connect(t, dir).write(file, []byte("c"), 0, ring.Unbound) // the number is good in one session
	twin, err := unix.Dup(fd)
	check(t, err)
	check(t, unix.Close(twin))
	w.write(file, []byte("d"), 0, ring.Unbound)
	w.write(w.bind(fd), []byte("e"), 0, 1)
	content(t, path, "e")
}

// A write that a killed process has left in its ring must not come after the end of its locks.
func TestEndOfLocksUnbindsAllFiles(t *testing.T) {
	dir, _ := two(t)
	w := connect(t, dir)
	file := w.bind(open(t, create(t, dir+"/data"), unix.O_WRONLY))
	lock := open(t, create(t, dir+"/lock"), unix.O_RDWR)
	check(t, unix.FcntlFlock(uintptr(lock), unix.F_SETLK, &unix.Flock_t{Type: unix.F_WRLCK}))
	w.write(file, []byte("a"), 0, 1)
	check(t, unix.Close(lock))
	w.write(file, []byte("b"), 0, ring.Unbound)
}

func TestMountsWithoutRings(t *testing.T) {
	s, _ := mounttest.Shared(t)
	for _, dir := range []string{s.Mount(t, "noring", "noring"), os.TempDir()} {
		if _, err := ring.Connect(open(t, dir, unix.O_RDONLY)); !errors.Is(err, ring.ErrNoRing) {
			t.Errorf("%s: %v", dir, err)
		}
	}
}
