package mount_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/mount/mounttest"
)

// hasPage reports whether the kernel has the first page of a file after one more mmap, which drops the pages of a
// direct handle.
func hasPage(t *testing.T, fd int) bool {
	t.Helper()
	m, err := unix.Mmap(fd, 0, 4096, unix.PROT_READ, unix.MAP_PRIVATE)
	check(t, err)
	defer func() { check(t, unix.Munmap(m)) }()
	in := make([]byte, 1)
	check(t, mincore(m, in))
	return in[0]&1 != 0
}

// readInSteps reads from off to the end of a file, or to end, in calls of step bytes.
func readInSteps(t *testing.T, fd, off, end, step int) (all []byte) {
	t.Helper()
	for p := make([]byte, step); off < end; {
		n, err := unix.Pread(fd, p, int64(off))
		if check(t, err); n == 0 {
			break
		}
		all, off = append(all, p[:n]...), off+n
	}
	return all
}

func TestWhichReadsUseThePageCache(t *testing.T) {
	s, _ := mounttest.Shared(t)
	for name, c := range map[string]struct {
		options       string
		size          int64
		flags, step   int
		first, second bool // handle
	}{
		"middle":      {"", 8 << 20, 0, 16, true, true},
		"database":    {"", 100_000_000, 0, 8 << 10, true, true},
		"none":        {"cache=none", 8 << 20, 0, 16, false, false},
		"direct":      {"", 8 << 20, unix.O_DIRECT, 16, false, false},
		"large-steps": {"", 1 << 30, 0, 16, false, true},
		"stream":      {"", 2 << 30, 0, 128 << 10, false, false},
	} {
		t.Run(name, func(t *testing.T) {
			if c.options == "" && c.flags == 0 && !mapsDirectHandles(t) {
				c.first, c.second = true, true
			}
			path := create(t, s.Mount(t, name, c.options)+"/which-"+name)
			defer os.Remove(path)
			check(t, os.Truncate(path, c.size))
			for i, want := range []bool{c.first, c.second} {
				fd := open(t, path, unix.O_RDONLY|c.flags)
				if readInSteps(t, fd, 0, 20*c.step, c.step); hasPage(t, fd) != want {
					t.Errorf("handle %d has pages: %v", i, !want)
				}
			}
		})
	}
}

func TestALargeInputUsesThePageCache(t *testing.T) {
	a, _ := two(t)
	const size = 121 << 20
	for name, before := range map[string]func(path string){
		"/rank":  func(path string) { check(t, exec.CommandContext(t.Context(), "head", "-c1", path).Run()) },
		"/epoch": func(path string) { readInSteps(t, open(t, path, unix.O_RDONLY), 0, size, 1<<20) },
	} {
		path := create(t, a+name)
		check(t, unix.Ftruncate(open(t, path, unix.O_WRONLY), size))
		before(path)
		fd := open(t, path, unix.O_RDONLY)
		if readInSteps(t, fd, 0, 1, 1); !hasPage(t, fd) {
			t.Errorf("the second %s reads directly", name[1:])
		}
	}
}

// cachedFile returns a handle on the second of two mounts, through which the kernel has read the first page of data.
func cachedFile(t *testing.T, a, b string, data []byte) (fd int) {
	t.Helper()
	create(t, a, data...)
	eventually(t, "handle with pages", func() bool { // the writer's RELEASE may be on its way
		var err error
		fd, err = unix.Open(b, unix.O_RDONLY|unix.O_CLOEXEC, 0)
		check(t, err)
		if readInSteps(t, fd, 0, 1, 1); hasPage(t, fd) {
			return true
		}
		check(t, unix.Close(fd))
		return false
	})
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// An open handle with pages sees each write and each new size at once, without a stat.
func TestCachedReadsFollowChanges(t *testing.T) {
	a, b := two(t)
	for name, writer := range map[string]string{"/other": a, "/same": b} {
		data := bytes.Repeat([]byte("old "), 100_000)
		fd := cachedFile(t, a+name, b+name, data)
		readInSteps(t, fd, 0, len(data), 5000)
		w := open(t, writer+name, unix.O_WRONLY)
		for i, size := range []int{400_000, 399_990, 300_000, 350_000, 131_072, 131_000, 10, 0, 9000} {
			if size < len(data) {
				data = data[:size]
				check(t, unix.Ftruncate(w, int64(size)))
			} else {
				data = bytes.Repeat([]byte{byte(i + 1)}, size)
				check(t, write(w, data, 0))
			}
			from := max(size-20_000, 0)
			if got := readInSteps(t, fd, from, 1<<20, 100); !bytes.Equal(got, data[from:]) {
				t.Fatalf("%s: a file of %d bytes reads as %d, or has wrong ones", name, size, from+len(got))
			}
		}
	}
}

// A mapping reaches only as far as the kernel's size. The replies to chmod and link must not put an older one back.
func TestTheKernelKeepsTheSizeThatStatGave(t *testing.T) {
	a, b := two(t)
	for _, name := range []string{"/chmod", "/link", "/chmod-unread", "/link-unread"} {
		path, line, fd := b+name, make([]byte, 300), 0
		if strings.HasSuffix(name, "unread") {
			create(t, a+name, line...)
			fd = open(t, path, unix.O_RDONLY)
		} else {
			fd = cachedFile(t, a+name, path, line)
		}
		w, links := open(t, a+name, unix.O_WRONLY|unix.O_APPEND), 0
		change := func() error { return unix.Fchmod(fd, 0o644) }
		if strings.HasPrefix(name, "/link") {
			change = func() error { links++; return unix.Link(path, fmt.Sprint(path, links)) }
		}
		var all sync.WaitGroup
		var done atomic.Bool
		for _, call := range []func() error{change, func() error { _, err := unix.Write(w, line); return err }} {
			all.Go(func() {
				for !done.Load() && !t.Failed() {
					if err := call(); err != nil {
						t.Error(err)
					}
				}
			})
		}
		for round := 0; round < testseed.Steps(50, 1000) && !t.Failed(); round++ {
			var seen, kernel unix.Statx_t
			err := errors.Join(unix.Statx(unix.AT_FDCWD, path, 0, unix.STATX_SIZE, &seen),
				unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_SIZE, &kernel))
			if err != nil || kernel.Size < seen.Size {
				t.Errorf("%s: stat gave %d bytes, and the kernel has %d: %v", name, seen.Size, kernel.Size, err)
			}
		}
		done.Store(true)
		all.Wait()
	}
}

// A mount that cannot renew its lease gets no recall. It drops the pages of open files, but for those of programs.
func TestPagesEndWithTheLease(t *testing.T) {
	s := mounttest.Expiring(t)
	root := s.Point(t, "mnt")
	var maps [][]byte
	for name, head := range []string{"data", "\x7fELF"} {
		path := root + "/" + string(rune('a'+name))
		m, err := unix.Mmap(cachedFile(t, path, path, []byte(head)), 0, 4096, unix.PROT_READ, unix.MAP_SHARED)
		check(t, err)
		defer func() { check(t, unix.Munmap(m)) }()
		check(t, unix.Mlock(m)) // the kernel may evict other pages by itself; the mount drops locked ones, too
		maps = append(maps, m)
	}
	check(t, unix.Fsync(open(t, root, unix.O_RDONLY)))
	for replica := range 2 {
		check(t, s.Do(mounttest.Request{Op: "stop-meta", Target: replica}))
		defer func() { check(t, s.Do(mounttest.Request{Op: "start-meta", Target: replica})) }()
	}
	in := make([]byte, 1)
	eventually(t, "drop of the data's page", func() bool { return mincore(maps[0], in) == nil && in[0]&1 == 0 })
	if check(t, mincore(maps[1], in)); in[0]&1 == 0 {
		t.Error("the program has lost its page")
	}
}

// Readers with pages follow a log while both clients append to it. The zeros after the end of its last page never
// show.
func TestCachedReadsOfAGrowingFile(t *testing.T) {
	a, b := two(t)
	line := bytes.Repeat([]byte("x"), 300)
	for name, writers := range map[string][]string{"/same": {b}, "/both": {a, b}, "/page": {a, b}, "/rdwr": {a, b}} {
		path, fd, access := b+name, cachedFile(t, a+name, b+name, line), unix.O_WRONLY
		if name == "/rdwr" { // as fopen's "a+", which allows a mapping
			access = unix.O_RDWR
		}
		if name == "/page" {
			path = again(t, a, "cache=page") + name
			fd = open(t, path, unix.O_RDONLY)
		}
		size := (1 + 100*len(writers)) * len(line)
		var all sync.WaitGroup
		for _, dir := range writers {
			w := open(t, dir+name, access|unix.O_APPEND)
			all.Go(func() {
				for range 100 {
					if _, err := unix.Write(w, line); err != nil {
						t.Error(err)
					}
				}
			})
		}
		links, nothing, stat := 0, func() error { return nil }, func() error { return unix.Fstat(fd, new(unix.Stat_t)) }
		for _, before := range []func() error{ // each reply brings the size into the kernel in its own way
			nothing, nothing, stat, stat,
			func() error { return unix.Fchmod(fd, 0o644) },
			func() error { links++; return unix.Link(path, fmt.Sprint(path, links)) },
		} {
			all.Go(func() {
				for p, off := make([]byte, 5000), 0; off < size && !t.Failed(); {
					if err := before(); err != nil {
						t.Error(err)
					}
					n, err := unix.Pread(fd, p, int64(off))
					if err != nil || bytes.IndexByte(p[:n], 0) >= 0 {
						t.Errorf("%s: %d bytes at %d have zeros, or %v", name, n, off, err)
					}
					off += n
				}
			})
		}
		all.Wait()
	}
}
