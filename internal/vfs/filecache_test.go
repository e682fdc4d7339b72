package vfs

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// cachedFiles returns n files named "0", "1" and so on, and a function that counts their descriptors.
func cachedFiles(t testing.TB, fsys FS, dir string, n, limit int) (files []File, descriptors func() int) {
	g := NewGuard(fsys)
	c := NewFileCache(g, limit)
	for i := range n {
		must(t, WriteFile(fsys, dir, fmt.Sprint(i), []byte{0}))
		f, err := c.Open(fmt.Sprint(dir, "/", i), ReadWrite)
		must(t, err)
		t.Cleanup(func() { f.Close() })
		files = append(files, f)
	}
	return files, func() int {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.open)
	}
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// writeAndRead writes a byte, and reads it back.
func writeAndRead(f File, b byte, off int64) error {
	got := []byte{^b}
	_, err := f.WriteAt([]byte{b}, off)
	if err == nil {
		_, err = f.ReadAt(got, off)
	}
	if err == nil && got[0] != b {
		err = fmt.Errorf("read %d, want %d", got[0], b)
	}
	return err
}

func TestFileCacheBoundsDescriptors(t *testing.T) {
	const limit, users = 8, 4
	files, descriptors := cachedFiles(t, NewDisk(0), "", 100, limit)
	var all sync.WaitGroup
	for user := range users {
		all.Go(func() {
			for i := range 500 {
				err := writeAndRead(files[i*(user+1)%len(files)], byte(i), int64(user))
				if n := descriptors(); err != nil || n > limit+3*users {
					t.Errorf("%d descriptors: %v", n, err)
				}
			}
		})
	}
	all.Wait()
	for _, f := range files {
		must(t, f.Close())
	}
	if err := files[0].Sync(); descriptors() != 0 || !errors.Is(err, os.ErrClosed) {
		t.Errorf("after Close: %d descriptors, and Sync returns %v", descriptors(), err)
	}
}

// The error of a write-back belongs to the evicted file, and not to the one that needed its descriptor.
func TestFileCacheKeepsFailedWriteBack(t *testing.T) {
	d := NewDisk(0)
	files, _ := cachedFiles(t, d, "", 2, 1)
	must(t, writeAndRead(files[0], 1, 0))
	remove := d.Inject(Rule{Op: OpSync, Path: "0", Times: 1, Err: syscall.EIO})
	must(t, writeAndRead(files[1], 1, 0))
	must(t, files[1].Sync())
	remove()
	if err := files[0].Sync(); !errors.Is(err, syscall.EIO) {
		t.Errorf("Sync returns %v, want EIO", err)
	}
}

func TestFileCacheSparesSlowOperations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, goOn, slow := NewDisk(0), make(chan struct{}), make(chan error)
		files, descriptors := cachedFiles(t, d, "", 3, 1)
		d.OnOp(func(op Op, name string) {
			if op == OpWrite && name == "/0" {
				<-goOn
			}
		})
		go func() { slow <- writeAndRead(files[0], 1, 0) }()
		synctest.Wait()
		must(t, writeAndRead(files[1], 1, 0))
		must(t, writeAndRead(files[2], 1, 0))
		if n := descriptors(); n != 2 {
			t.Errorf("%d descriptors, want those of the slow file and of the last one", n)
		}
		close(goOn)
		must(t, <-slow)
	})
}

// A scarceFS has no descriptor while exhausted says so.
type scarceFS struct {
	FS
	exhausted func() bool
}

func (s *scarceFS) Open(name string, m Mode) (File, error) {
	if s.exhausted != nil && s.exhausted() {
		return nil, &os.PathError{Op: "open", Path: name, Err: syscall.EMFILE}
	}
	return s.FS.Open(name, m)
}

func TestFileCacheOutOfDescriptors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fsys := &scarceFS{FS: NewDisk(0)}
		files, descriptors := cachedFiles(t, fsys, "", 20, 8)
		fsys.exhausted = func() bool { return descriptors() >= 1 }
		for _, f := range files {
			must(t, writeAndRead(f, 1, 0))
		}
		floodEnds := time.Now().Add(5 * time.Second)
		fsys.exhausted = func() bool { return time.Now().Before(floodEnds) }
		must(t, files[0].Sync())
		fsys.exhausted = func() bool { return true }
		if err := files[1].Sync(); !errors.Is(err, syscall.EMFILE) {
			t.Errorf("Sync returns %v if the shortage lasts, want EMFILE", err)
		}
		fsys.exhausted = nil
		must(t, files[1].Sync())
	})
}

func TestFileCacheHitAllocatesNothing(t *testing.T) {
	files, _ := cachedFiles(t, OS, t.TempDir(), 1, 1)
	p := make([]byte, 1)
	if n := testing.AllocsPerRun(100, func() { files[0].ReadAt(p, 0); files[0].WriteAt(p, 0) }); n > 0 {
		t.Errorf("%v allocations", n)
	}
}

func BenchmarkFileCache(b *testing.B) {
	for name, limit := range map[string]int{"hit": 8, "miss": 1} {
		b.Run(name, func(b *testing.B) {
			files, _ := cachedFiles(b, OS, b.TempDir(), 8, limit)
			p := make([]byte, 1)
			for i := 0; b.Loop(); i++ {
				if _, err := files[i%len(files)].ReadAt(p, 0); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
