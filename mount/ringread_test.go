package mount_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/internal/mountapi/ring"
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
