package mount_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/internal/mountapi/ring"
	"rfs/mount/mounttest"
)

// Batches mix reads that travel together with those that cannot: of dirty bytes, of a file that another client writes,
// beyond the end, and without the right.
func TestRingReadsBatchesOfSeveralFiles(t *testing.T) {
	a, b := two(t)
	a = again(t, a, directReads(t))
	w := connect(t, a)
	rng := rand.New(rand.NewPCG(testseed.Of(t), 0))
	const size, most = 600_000, 64 << 10
	var data [4][]byte
	var fds [4]int
	var files [5]uint32
	for i := range data {
		data[i] = make([]byte, size)
		_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(data[i])
		check(t, os.WriteFile(fmt.Sprint(a, "/", i), data[i], 0o644))
		fds[i] = open(t, fmt.Sprint(a, "/", i), unix.O_RDWR|unix.O_DIRECT*(1-i%2))
		files[i] = w.bind(fds[i])
	}
	files[4], fds[3] = w.bind(open(t, a+"/0", unix.O_WRONLY)), open(t, b+"/3", unix.O_RDWR)
	for round := range 4 {
		for _, i := range []int{1, 3} {
			copy(data[i][round*1000:], bytes.Repeat([]byte{byte(round)}, 100_000))
			check(t, write(fds[i], data[i][round*1000:][:100_000], int64(round*1000)))
		}
		var asked [64]ring.Request
		for i := range asked {
			asked[i] = ring.Request{Tag: uint64(i), Op: ring.Read, File: files[i%5], Region: w.region.ID, At: uint64(i * most), Length: rng.Uint32N(most>>(i%7) + 1), Offset: rng.Uint64N(size + most)}
			w.ring.Add(asked[i])
		}
		w.ring.Submit()
		check(t, w.ring.Wait(len(asked)))
		for range asked {
			c, _ := w.ring.Next()
			q, result := asked[c.Tag], -int64(unix.EBADF)
			var want []byte
			if i := c.Tag % 5; i < 4 {
				want = data[i][min(q.Offset, size):min(q.Offset+uint64(q.Length), size)]
				result = int64(len(want))
			}
			if c.Result != result || !bytes.Equal(w.region.Bytes[q.At:][:len(want)], want) {
				t.Fatalf("round %d, %+v: the result is %d, want %d and the file's bytes", round, q, c.Result, result)
			}
		}
	}
}

// Adjacent long reads become one. Each still has its own result.
func TestAdjacentRingReads(t *testing.T) {
	const n, size = 128 << 10, 5<<17 + 100
	s := mounttest.Own(t)
	dir := s.Mount(t, "a", directReads(t))
	data := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data)
	fd := open(t, dir+"/f", unix.O_WRONLY|unix.O_CREAT)
	check(t, errors.Join(write(fd, data, 0), unix.Fsync(fd)))
	w := connect(t, dir)
	file := w.bind(open(t, dir+"/f", unix.O_RDONLY|unix.O_DIRECT))
	read := func(results ...int64) {
		t.Helper()
		clear(w.region.Bytes)
		for i := range uint64(len(results)) {
			w.ring.Add(ring.Request{Tag: i, Op: ring.Read, File: file, Region: w.region.ID, At: i * n, Length: n, Offset: i * n})
		}
		w.ring.Submit()
		check(t, w.ring.Wait(len(results)))
		for range results {
			c, _ := w.ring.Next()
			if at := c.Tag * n; c.Result != results[c.Tag] || c.Result > 0 && !bytes.Equal(w.region.Bytes[at:][:c.Result], data[at:][:c.Result]) {
				t.Errorf("read %d has the result %d, want %d and the file's bytes", c.Tag, c.Result, results[c.Tag])
			}
		}
	}
	read(n, n, n, n, n, 100, 0)
	for i := range 3 { // one more than parity can replace
		rot(t, filepath.Dir(dir), data[i*n:][:32])
	}
	eio := -int64(unix.EIO)
	read(eio, eio, eio, n, n, 100, 0)
}

// rot flips a bit wherever the bytes stand at the beginning of a segment below dir.
func rot(t *testing.T, dir string, there []byte) {
	t.Helper()
	check(t, filepath.WalkDir(dir+"/cluster", func(path string, _ os.DirEntry, err error) error {
		if err != nil || filepath.Base(filepath.Dir(path)) != "segments" {
			return err
		}
		fd, b := open(t, path, unix.O_RDWR), make([]byte, 8<<20)
		_, err = unix.Pread(fd, b, 0)
		if i := bytes.Index(b, there); i >= 0 {
			err = write(fd, []byte{b[i] ^ 1}, int64(i))
		}
		return err
	}))
}
