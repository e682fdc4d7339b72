package mount_test

import (
	"bytes"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// Programs read the end of a file through the page cache while it gets shorter. It never grows, so no zero is right.
func TestCachedReadsGetNoZerosFromATruncation(t *testing.T) {
	a, b := two(t)
	for name, writer := range map[string]string{"/other": a, "/same": b} {
		// Each size ends with a page: on any file system the kernel may clear the rest of one while a reader copies
		// it.
		const first, step, cuts = 100 * 4096, 4096, 40
		fd := cachedFile(t, a+name, b+name, bytes.Repeat([]byte{1}, first))
		var size atomic.Int64
		var readers sync.WaitGroup
		size.Store(first)
		for range 3 {
			readers.Go(func() {
				p := make([]byte, 4*step)
				for most := size.Load(); most > 0; most = size.Load() {
					_ = unix.Fadvise(fd, 0, 0, unix.FADV_DONTNEED) // it only makes READs more frequent
					n, err := unix.Pread(fd, p, most-2*step)
					if err != nil || n > 2*step || bytes.IndexByte(p[:n], 0) >= 0 {
						t.Errorf("%s: a read of the last %d bytes has got %d, or zeros: %v", name, 2*step, n, err)
						return
					}
				}
			})
		}
		var err error
		for i := 0; i < cuts && err == nil; i++ {
			err = unix.Truncate(writer+name, size.Load()-step)
			size.Add(-step)
		}
		size.Store(0)
		readers.Wait()
		check(t, err)
	}
}
