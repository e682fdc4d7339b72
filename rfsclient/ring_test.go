package rfsclient_test

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"sync"
	"syscall"
	"testing"

	"rfs/mount/mounttest"
	"rfs/rfsclient"
)

func TestRing(t *testing.T) {
	s := mounttest.Own(t)
	t.Run("batches", func(t *testing.T) { testBatches(t, s) })
	t.Run("like os", func(t *testing.T) { testRingLikeOS(t, s) })
	t.Run("binds again", func(t *testing.T) { testBindsAgain(t, s) })
	t.Run("limits and death", func(t *testing.T) { testLimitsAndDeath(t, s) })
}

func openRing(t *testing.T, dir string) *rfsclient.Ring {
	t.Helper()
	r, err := rfsclient.OpenRing(dir)
	check(t, err)
	t.Cleanup(func() { r.Close() })
	return r
}

func openFile(t *testing.T, name string, flags int) *os.File {
	t.Helper()
	f, err := os.OpenFile(name, flags, 0o644)
	check(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

func mountedDir(t *testing.T, s *mounttest.Server) string {
	t.Helper()
	dir, err := os.MkdirTemp(s.Point(t, "mnt"), "ring")
	check(t, err)
	return dir
}

// byKernel returns how many bytes do moves by system calls, but for a few of its own.
func byKernel(t *testing.T, do func()) int {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	counts := openFile(t, "/proc/thread-self/io", os.O_RDONLY) // only once: go test logs each open, and writes that log 4 KiB at a time
	count := func() (n int) {
		text, err := io.ReadAll(io.NewSectionReader(counts, 0, 512))
		check(t, err)
		var read, written int
		_, err = fmt.Sscanf(string(text), "rchar: %d\nwchar: %d", &read, &written)
		check(t, err)
		return read + written
	}
	before := count()
	do()
	return count() - before
}

// A batch has more requests than a ring has entries, more bytes than the stage, and one IO that is longer than a
// request.
func testBatches(t *testing.T, s *mounttest.Server) {
	for name, x := range map[string]struct {
		dir          string
		blocks, long int
		shared, ring bool
	}{
		"shared":   {mountedDir(t, s), 300, 16<<20 + 1, true, true},
		"staged":   {mountedDir(t, s), 300, 1<<20 + 1, false, true},
		"no rings": {s.Mount(t, "noring", "noring"), 8, 1, true, false},
		"local":    {t.TempDir(), 8, 1, true, false},
	} {
		t.Run(name, func(t *testing.T) {
			r, blocks, block := openRing(t, x.dir), x.blocks, 4001
			if !x.shared {
				block = 28_001
			}
			buf := make([]byte, blocks*block+x.long)
			if x.shared {
				r.Alloc(1) // the search has to tell buffers apart
				buf = r.Alloc(len(buf))
			}
			rand.Read(buf)
			want := bytes.Clone(buf)
			var ios []rfsclient.IO
			var files [5]*os.File
			for i := range files {
				files[i] = openFile(t, fmt.Sprint(x.dir, "/", i), os.O_RDWR|os.O_CREATE)
			}
			for i := range blocks {
				ios = append(ios, rfsclient.IO{File: files[i%4], Buf: buf[i*block:][:block], Offset: int64(i / 4 * block), Write: true})
			}
			ios = append(ios, rfsclient.IO{File: files[4], Buf: buf[blocks*block:], Write: true})
			n := byKernel(t, func() {
				check(t, r.Batch(ios))
				clear(buf)
				for i := range ios {
					ios[i].Write = false
				}
				check(t, r.Batch(ios))
			})
			if x.ring && n >= block || !x.ring && n < 2*len(buf) {
				t.Errorf("%d bytes went through the kernel", n)
			}
			long, err := os.ReadFile(files[4].Name())
			if check(t, err); !bytes.Equal(buf, want) || !bytes.Equal(long, want[blocks*block:]) || ios[blocks].N != x.long {
				t.Error("the files have other bytes")
			}
			check(t, r.Free(buf))
		})
	}
}

// Each call has the result that package os has.
func testRingLikeOS(t *testing.T, s *mounttest.Server) {
	dir := mountedDir(t, s)
	r := openRing(t, dir)
	open := func(name string, flags int) *os.File {
		check(t, os.WriteFile(name, []byte("0123456789"), 0o644))
		return openFile(t, name, flags)
	}
	closed, mapped, setID := open(dir+"/closed", os.O_RDWR), open(dir+"/mapped", os.O_RDWR), open(dir+"/setid", os.O_RDWR)
	check(t, errOf(r.ReadAt(closed, make([]byte, 1), 0)))
	check(t, closed.Close())
	check(t, setID.Chmod(0o755|fs.ModeSetuid))
	m, err := syscall.Mmap(int(mapped.Fd()), 0, 10, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_SHARED)
	check(t, err)
	defer syscall.Munmap(m)
	m[9] = 'm'
	for name, f := range map[string]*os.File{
		"plain": open(dir+"/plain", os.O_RDWR), "read only": open(dir+"/r", os.O_RDONLY), "write only": open(dir+"/w", os.O_WRONLY), "append": open(dir+"/a", os.O_RDWR|os.O_APPEND),
		"closed": closed, "mapped": mapped, "set-ID": setID, "directory": openFile(t, dir, os.O_RDONLY), "elsewhere": open(t.TempDir()+"/f", os.O_RDWR), "nil": nil,
	} {
		for _, off := range []int64{-1, 0, 8, 10} {
			a, b := make([]byte, 4), make([]byte, 4)
			if got, want := fmt.Sprint(r.ReadAt(f, a, off)), fmt.Sprint(f.ReadAt(b, off)); got != want || !bytes.Equal(a, b) {
				t.Errorf("%s: a read at %d returns %s %q, want %s %q", name, off, got, a, want, b)
			}
		}
		for _, off := range []int64{-1, 8} {
			if got, want := fmt.Sprint(r.WriteAt(f, []byte("abcd"), off)), fmt.Sprint(f.WriteAt([]byte("abcd"), off)); got != want {
				t.Errorf("%s: a write at %d returns %s, want %s", name, off, got, want)
			}
		}
	}
	f := open(dir+"/f", os.O_RDONLY)
	ios := []rfsclient.IO{{File: f, Buf: make([]byte, 11)}, {File: f, Buf: []byte("a"), Write: true}}
	fails(t, "a batch with a short read and a fault", r.Batch(ios), syscall.EBADF)
	fails(t, "the short read", ios[0].Err, io.EOF)
	check(t, r.Close())
	fails(t, "after Close", errOf(r.ReadAt(f, make([]byte, 1), 0)), fs.ErrClosed)
}

// The close of any descriptor ends a file's binding, as when the program starts another.
func testBindsAgain(t *testing.T, s *mounttest.Server) {
	dir := mountedDir(t, s)
	r, f, p := openRing(t, dir), openFile(t, dir+"/f", os.O_RDWR|os.O_CREATE), make([]byte, 5000)
	for range 3 {
		if n := byKernel(t, func() { check(t, errOf(r.WriteAt(f, p, 0))) }); n >= len(p) {
			t.Errorf("%d bytes went through the kernel", n)
		}
		twin, err := syscall.Dup(int(f.Fd()))
		check(t, err)
		check(t, syscall.Close(twin))
	}
	if n := allocsOf(func() { r.ReadAt(f, p, 0) }); n > 0 {
		t.Errorf("a read allocates %v times", n)
	}
	if n := allocsOf(func() { p = make([]byte, len(p)) }); n != 1 {
		t.Errorf("one allocation counts as %v", n)
	}
}

// allocsOf is testing.AllocsPerRun for the calling goroutine alone. The cluster in this process allocates all the time.
func allocsOf(do func()) int64 {
	const runs = 100
	do()
	before, rate := allocsInRepeat(), runtime.MemProfileRate
	runtime.MemProfileRate = 1
	repeat(runs, do)
	runtime.MemProfileRate = rate
	return (allocsInRepeat() - before) / runs
}

func repeat(n int, do func()) {
	for range n {
		do()
	}
}

func allocsInRepeat() (sum int64) {
	runtime.GC() // it publishes the profile
	n, _ := runtime.MemProfile(nil, true)
	records := make([]runtime.MemProfileRecord, 2*n+1000)
	n, _ = runtime.MemProfile(records, true)
	for _, r := range records[:n] {
		for frames, more := runtime.CallersFrames(r.Stack()), true; more; {
			var f runtime.Frame
			if f, more = frames.Next(); f.Function == "rfs/rfsclient_test.repeat" {
				sum += r.AllocObjects
			}
		}
	}
	return sum
}

// The mount gives out two rings at most, and then dies.
func testLimitsAndDeath(t *testing.T, s *mounttest.Server) {
	dir := s.Point(t, "few")
	check(t, s.Do(mounttest.Request{Op: "mount", Dir: dir, Options: "rings=4,ring_memory=1MiB"}))
	r, f := openRing(t, dir), openFile(t, dir+"/f", os.O_RDWR|os.O_CREATE)
	const size = 20_000
	plain, buf := r.Alloc(100*size), r.Alloc(1)
	var all sync.WaitGroup
	for i := range 100 {
		all.Go(func() {
			want, got := bytes.Repeat([]byte{byte(i)}, size), plain[i*size:][:size]
			_, err1 := r.WriteAt(f, want, int64(i*size))
			if _, err2 := r.ReadAt(f, got, int64(i*size)); err1 != nil || err2 != nil || !bytes.Equal(got, want) {
				t.Errorf("goroutine %d: %v, %v", i, err1, err2)
			}
		})
	}
	all.Wait()
	s.Signal(syscall.SIGKILL)
	for range 2 {
		fails(t, "a read", errOf(r.ReadAt(f, buf, 0)), syscall.ENOTCONN)
	}
	check(t, r.Close())
}
