package mount_test

import (
	"bytes"
	"errors"
	"math"
	"os"
	"slices"
	"sort"
	"testing"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// mapsDirectHandles reports whether the mounts have that capability of Linux 6.6. A handle that appends is direct.
func mapsDirectHandles(t *testing.T) bool {
	t.Helper()
	path := create(t, sharedMount(t)+"/appended")
	defer os.Remove(path)
	m, err := unix.Mmap(open(t, path, unix.O_RDWR|unix.O_APPEND), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
	if !errors.Is(err, unix.ENODEV) {
		check(t, errors.Join(err, unix.Munmap(m)))
	}
	return err == nil
}

// directReads returns the mount options with which long files are read directly on this kernel.
func directReads(t *testing.T) string {
	t.Helper()
	if mapsDirectHandles(t) {
		return ""
	}
	return "cache=none"
}

// withBufferedWrites runs a test on two mounts for each option that sends writes through the page cache.
func withBufferedWrites(t *testing.T, test func(t *testing.T, a, b string)) {
	s, root := mounttest.Shared(t)
	for _, options := range []string{"kernel=5.14", "cache=page"} {
		t.Run(options, func(t *testing.T) {
			dir, err := os.MkdirTemp(root, "buffered")
			check(t, err)
			t.Cleanup(func() { check(t, os.RemoveAll(dir)) })
			test(t, s.Mount(t, "one", options)+dir[len(root):], s.Mount(t, "other", options)+dir[len(root):])
		})
	}
}

func TestALongSharedFileCanBeMapped(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		check(t, unix.Ftruncate(open(t, create(t, a+"/f", 'x'), unix.O_WRONLY), 1<<30))
		for _, flags := range []int{unix.O_RDONLY, unix.O_RDONLY | unix.O_APPEND, unix.O_RDWR, unix.O_RDWR | unix.O_SYNC} {
			m, err := unix.Mmap(open(t, b+"/f", flags), 0, 1<<30, unix.PROT_READ, unix.MAP_SHARED)
			if err != nil || m[0] != 'x' {
				t.Fatalf("flags %#o: %v", flags, err)
			}
			check(t, unix.Munmap(m))
		}
	})
}

// Two nodes fill their own rows, by stores and by writes. The first node's pages come from a write.
func TestRowsOfAMappedArray(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		const rows, length = 120, 1000
		want := random(3, rows*length)
		fds := []int{open(t, create(t, a+"/f"), unix.O_RDWR), open(t, b+"/f", unix.O_RDWR)}
		check(t, write(fds[0], make([]byte, len(want)), 0))
		var ranks errgroup.Group
		for rank, fd := range fds {
			check(t, unix.Fstat(fd, new(unix.Stat_t)))
			m := mapShared(t, fd, len(want))
			ranks.Go(func() (err error) {
				for i := rank; i < rows && err == nil; i += 2 {
					if row := want[i*length:][:length]; i%3 == 0 {
						err = write(fd, row, int64(i*length))
					} else {
						copy(m[i*length:], row)
					}
				}
				return errors.Join(err, unix.Msync(m, unix.MS_SYNC))
			})
		}
		check(t, ranks.Wait())
		check(t, errors.Join(same(a+"/f", want, "on one node"), same(b+"/f", want, "on the other")))
	})
}

func TestDirectHandlesBesideAMapping(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		path := create(t, a+"/f", []byte("...")...)
		m := mapShared(t, open(t, path, unix.O_RDWR), 3)
		m[0] = 'a'
		check(t, write(open(t, path, unix.O_WRONLY), []byte("b"), 1))
		direct := open(t, path, unix.O_RDONLY|unix.O_DIRECT)
		m[2] = 'c'
		if got := readInSteps(t, direct, 0, 3, 3); string(got) != "abc" {
			t.Errorf("a direct read gets %q", got)
		}
		content(t, b+"/f", "abc")
	})
}

func TestWrittenPagesFollowTheOtherNode(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		fds := []int{open(t, create(t, a+"/f"), unix.O_RDWR), open(t, b+"/f", unix.O_RDWR)}
		for i, n := range []int{10, 4096, 5000, 1 << 16, 200_000, 7} {
			mine, theirs, want := fds[i%2], fds[1-i%2], bytes.Repeat([]byte{byte(i + 1)}, n)
			check(t, errors.Join(write(mine, make([]byte, n), 0), write(theirs, want, 0)))
			if !bytes.Equal(readInSteps(t, mine, 0, n, n), want) {
				t.Errorf("a node still reads the %d bytes that it wrote", n)
			}
		}
	})
}

// Ranks write adjacent records, as MPI-IO does, and read each other's while a third keeps asking for the size.
func TestRecordsBesideStats(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		const records, length = 60, 4700
		want := random(4, records*length)
		fds := []int{open(t, create(t, a+"/f"), unix.O_RDWR), open(t, b+"/f", unix.O_RDWR)}
		for i := range records {
			fd, record := fds[i%2], want[i*length:][:length]
			var ranks errgroup.Group
			ranks.Go(func() error { return write(fd, record, int64(i*length)) })
			ranks.Go(func() error { return unix.Fstat(fd, new(unix.Stat_t)) })
			from := max(i-1, 0) * length
			if got := readInSteps(t, fd, from, i*length, length); !bytes.Equal(got, want[from:i*length]) {
				t.Errorf("record %d reads as %d other bytes on the other node", i-1, len(got))
			}
			check(t, ranks.Wait())
		}
		check(t, same(a+"/f", want, "the records"))
	})
}

// The kernel clears the rest of a page when it learns of a truncation, also while a WRITE of that page is on its way.
func TestAWriteAfterAnotherNodesTruncation(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		want := random(5, 2*unix.Getpagesize())
		path, cut := create(t, a+"/f", want...), len(want)-1000
		mine, theirs := open(t, path, unix.O_RDWR), open(t, b+"/f", unix.O_WRONLY)
		for i := range 40 {
			check(t, unix.Ftruncate(theirs, int64(cut)))
			var ranks errgroup.Group
			ranks.Go(func() error { return unix.Fstat(mine, new(unix.Stat_t)) })
			if i%2 == 0 {
				ranks.Go(func() error { _, err := unix.Pread(mine, make([]byte, 1), int64(cut-1)); return err })
			}
			for range i * 100 {
				unix.Getppid()
			}
			check(t, errors.Join(write(mine, want, 0), ranks.Wait()))
			check(t, same(b+"/f", want, "the write"))
		}
	})
}

func TestAFileWithBufferedWritesGetsNewAttributes(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, b string) {
		fd := open(t, create(t, a+"/f", random(6, 9000)...), unix.O_RDWR)
		for i, size := range []int64{8000, 7000, 9500, 9600, 0, 10} {
			mode := 0o4600 + uint32(i)
			check(t, errors.Join(unix.Truncate(b+"/f", size), unix.Chmod(b+"/f", mode)))
			if i%2 == 0 {
				check(t, unix.Stat(a+"/f", new(unix.Stat_t)))
			} else if end, err := unix.Seek(fd, 0, unix.SEEK_END); end != size {
				t.Errorf("a file of %d bytes ends at %d: %v", size, end, err)
			}
			var st unix.Statx_t
			check(t, unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &st))
			if int64(st.Size) != size || uint32(st.Mode) != unix.S_IFREG|mode {
				t.Errorf("the kernel has size %d and mode %o, want %d and %o", st.Size, st.Mode, size, mode)
			}
		}
	})
}

// The kernel marks the page of a failed write as not up to date, while the mount is watching it.
func TestAFailedWriteIntoAMappedPage(t *testing.T) {
	withBufferedWrites(t, func(t *testing.T, a, _ string) {
		fd := open(t, create(t, a+"/f"), unix.O_RDWR)
		end := int64(sort.Search(math.MaxInt64, func(n int) bool { return unix.Ftruncate(fd, int64(n)) != nil }) - 1)
		size := unix.Getpagesize()
		check(t, unix.Ftruncate(fd, end))
		m, err := unix.Mmap(fd, end-int64(size), size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		check(t, err)
		defer func() { check(t, unix.Munmap(m)) }()
		m[0] = 'm'
		check(t, unix.Msync(m, unix.MS_SYNC))
		m[1] = 'n'
		if n, _ := unix.Pwrite(fd, []byte("ab"), end-1); n == 2 {
			t.Fatal("a write beyond the largest size succeeds")
		}
		if got := readInSteps(t, fd, int(end)-size, int(end), size); string(got[:2]) != "mn" {
			t.Errorf("the page begins with %q", got[:2])
		}
	})
}

// Each part counts as a page of the request, whatever the size of pages is.
func TestAppendsOfManyParts(t *testing.T) {
	const parts, each = 200, 20
	a, b := two(t)
	create(t, a+"/f")
	var ranks errgroup.Group
	for i, dir := range []string{a, b} {
		fd := open(t, dir+"/f", unix.O_WRONLY|unix.O_APPEND)
		ranks.Go(func() (err error) {
			for n := 0; n < each && err == nil; n++ {
				_, err = unix.Writev(fd, slices.Repeat([][]byte{{byte(i + 1)}}, parts))
			}
			return err
		})
	}
	check(t, ranks.Wait())
	wantWholeRecords(t, a+"/f", 2*each, parts)
}
