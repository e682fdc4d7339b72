package mount_test

import (
	"io"
	"os"
	"sync"
	"sync/atomic"
	"testing"
)

func TestTheEndIsNewBesideOtherThreadsStats(t *testing.T) {
	a, b := two(t)
	create(t, a+"/f")
	r, err := os.Open(b + "/f") // a small file that nobody writes is read through the page cache
	check(t, err)
	defer r.Close()
	w, err := os.OpenFile(a+"/f", os.O_WRONLY, 0)
	check(t, err)
	defer w.Close()
	var done atomic.Bool
	var pollers sync.WaitGroup
	defer pollers.Wait()
	defer done.Store(true)
	for _, stat := range []func() (os.FileInfo, error){r.Stat, func() (os.FileInfo, error) { return os.Stat(b + "/f") }} {
		pollers.Go(func() {
			for !done.Load() {
				_, _ = stat()
			}
		})
	}
	var last [1]byte
	for i, end := 0, int64(0); i < 200; i++ {
		p := make([]byte, 1+i%2*1022) // some writes end with the first byte of a page
		p[len(p)-1] = byte(i)
		_, err := w.WriteAt(p, end)
		check(t, err)
		if end += int64(len(p)); i%3 == 0 {
			if n, err := r.ReadAt(last[:], end-1); n != 1 || last[0] != byte(i) {
				t.Fatalf("write %d has returned, and a read of its last byte gives %v: %v", i, last[:n], err)
			}
		} else if at, err := r.Seek(0, io.SeekEnd); at != end {
			t.Fatalf("the file ends at %d, and lseek finds %d: %v", end, at, err)
		}
	}
}
