package mount_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"
)

// withAllWrites runs a test on two mounts with the default options, and then by withBufferedWrites.
func withAllWrites(t *testing.T, test func(t *testing.T, a, b string)) {
	t.Run("default", func(t *testing.T) {
		a, b := two(t)
		test(t, a, b)
	})
	withBufferedWrites(t, test)
}

// leave closes the file of a descriptor, whose number stays open for the test's cleanup.
func leave(t *testing.T, fd int) {
	t.Helper()
	check(t, unix.Dup3(open(t, os.DevNull, unix.O_RDONLY), fd, unix.O_CLOEXEC))
}

// copyByte copies one byte within a file.
func copyByte(fd int, from, to int64) error {
	_, err := unix.CopyFileRange(fd, &from, fd, &to, 1, 0)
	return err
}

// One thread counts in the first byte of a page, while another turns the next bytes into zeros.
func TestChangesBesideMappedStores(t *testing.T) {
	const changes = 60
	size := os.Getpagesize()
	withAllWrites(t, func(t *testing.T, a, b string) {
		for name, change := range map[string]func(fd, direct int, off int64) error{
			"write":  func(fd, _ int, off int64) error { return write(fd, []byte{0}, off) },
			"direct": func(_, fd int, off int64) error { return write(fd, []byte{0}, off) },
			"copy":   func(fd, _ int, off int64) error { return copyByte(fd, int64(size), off) },
			"punch": func(fd, _ int, off int64) error {
				return unix.Fallocate(fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, 1)
			},
		} {
			want := append(bytes.Repeat([]byte{1}, size), 0)
			path := create(t, a+"/"+name, want...)
			fd, direct := open(t, path, unix.O_RDWR), open(t, path, unix.O_WRONLY)
			m := mapShared(t, fd, size)
			m[0], want[0] = 0, 0
			var counting sync.WaitGroup
			var done atomic.Bool
			counting.Go(func() {
				for ; !done.Load(); runtime.Gosched() {
					m[0]++
					want[0]++
				}
			})
			var err error
			for off := int64(1); off <= changes && err == nil; off++ {
				want[off], err = 0, change(fd, direct, off)
			}
			done.Store(true)
			counting.Wait()
			if err := errors.Join(err, unix.Msync(m, unix.MS_SYNC), same(b+"/"+name, want, name)); err != nil {
				t.Error(err)
			}
		}
	})
}

// A node extends a file whose last page it has mapped, and has not asked for the size since the other node's append.
func TestAMappedEndKeepsWhatOthersAppend(t *testing.T) {
	const old, appended = 1000, 2000
	far := 2 * int64(os.Getpagesize())
	withAllWrites(t, func(t *testing.T, a, b string) {
		for name, extend := range map[string]func(fd, direct int) error{
			"write":     func(fd, _ int) error { return write(fd, []byte{0}, far) },
			"direct":    func(_, fd int) error { return write(fd, []byte{0}, far) },
			"copy":      func(fd, _ int) error { return copyByte(fd, 2, far) },
			"truncate":  func(fd, _ int) error { return unix.Ftruncate(fd, far+1) },
			"fallocate": func(fd, _ int) error { return unix.Fallocate(fd, 0, far, 1) },
		} {
			want := make([]byte, far+1)
			other := syncedZeros(t, b+"/"+name, old)
			fd, direct := open(t, a+"/"+name, unix.O_RDWR), open(t, a+"/"+name, unix.O_WRONLY)
			m := mapShared(t, fd, old)
			copy(want[old:], random(1, appended))
			check(t, write(other, want[old:][:appended], old))
			for range 20 { // each READ lets the page stay for 1 ms more
				check(t, write(direct, []byte{0}, 2))
				m[0]++
			}
			check(t, extend(fd, direct))
			m[1], want[0], want[1] = 1, 20, 1
			if err := errors.Join(unix.Msync(m, unix.MS_SYNC), same(b+"/"+name, want, name)); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestMappedStoresAreNoHoles(t *testing.T) {
	const size = 64 << 20
	a := sharedMount(t)
	stored := func(at int) (fd int) {
		path := create(t, fmt.Sprint(a, "/stored", at))
		fd = open(t, path, unix.O_RDWR)
		check(t, errors.Join(unix.Ftruncate(fd, size), os.Remove(path)))
		mapShared(t, fd, size)[at] = 1
		return fd
	}
	if off, err := unix.Seek(stored(size/2), 0, unix.SEEK_DATA); err != nil || off == 0 || off > size/2 {
		t.Errorf("the data begins at %d: %v", off, err)
	}
	if off, err := unix.Seek(stored(0), 0, unix.SEEK_HOLE); err != nil || off == 0 || off == size {
		t.Errorf("the hole begins at %d: %v", off, err)
	}
	if fstat(t, stored(1)).Blocks == 0 {
		t.Error("the file has no blocks")
	}
}

// From Linux 6.17 on a write-back clears the rest of the page in which the kernel believes that the file ends.
func TestASyncedEndKeepsWhatOthersAppend(t *testing.T) {
	const old, appended = 1000, 2000
	withAllWrites(t, func(t *testing.T, a, b string) {
		for _, leaves := range []bool{false, true} {
			name := fmt.Sprint("/leaves-", leaves)
			want := append(make([]byte, old), random(1, appended)...)
			other, err := unix.Open(create(t, b+name, want[:old]...), unix.O_WRONLY, 0)
			check(t, err)
			fd, direct := open(t, a+name, unix.O_RDWR), open(t, a+name, unix.O_WRONLY)
			m := mapShared(t, fd, old+appended)
			check(t, write(other, want[old:], old))
			if leaves {
				check(t, unix.Close(other))
			} else {
				defer unix.Close(other)
			}
			for range 20 { // each READ lets the page stay for 1 ms more
				check(t, write(direct, []byte{0}, 2))
				m[0]++
			}
			check(t, unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE_AND_WAIT))
			m[1], want[0], want[1] = 1, 20, 1
			fstat(t, fd)
			check(t, errors.Join(unix.Msync(m, unix.MS_SYNC), same(b+name, want, name)))
			clear(m[old:]) // these zeros are the program's own
			clear(want[old:])
			check(t, errors.Join(unix.Msync(m, unix.MS_SYNC), same(b+name, want, name+", cleared")))
		}
	})
}

// One thread stores into the last page and starts its write-back, while another extends the file or learns its size.
func TestGrowthBesideWriteBacksKeepsWhatOthersAppend(t *testing.T) {
	const old, appended, size, rounds = 100, 2000, 3000, 72
	withAllWrites(t, func(t *testing.T, a, b string) {
		for round := range rounds {
			name := fmt.Sprint("/", round)
			want := make([]byte, size)
			copy(want[old:], random(1, appended))
			other := syncedZeros(t, b+name, old)
			fd := open(t, a+name, unix.O_RDWR)
			m := mapShared(t, fd, size)
			check(t, write(other, want[old:][:appended], old))
			if round/18%2 == 1 {
				leave(t, other)
			}
			var storing sync.WaitGroup
			var done atomic.Bool
			var failed error
			store := func() {
				m[0]++
				want[0]++
				failed = errors.Join(failed, unix.SyncFileRange(fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE))
			}
			for range round / 6 % 3 {
				store()
			}
			storing.Go(func() {
				for !done.Load() {
					store()
				}
			})
			var err error
			end := size
			switch round % 6 {
			case 0:
				err = unix.Ftruncate(fd, size)
			case 1:
				err = unix.Fallocate(fd, 0, 0, size)
			case 2:
				err = write(fd, []byte{0}, size-1)
			case 3:
				err, end = unix.Fstat(fd, new(unix.Stat_t)), old+appended
			case 4:
				end = old + appended
				err = unix.Ftruncate(fd, int64(end))
			case 5:
				end += os.Getpagesize()
				err = unix.Ftruncate(fd, int64(end))
			}
			done.Store(true)
			storing.Wait()
			want = append(want, make([]byte, os.Getpagesize())...)[:end]
			clear(m[appended:min(end, size)]) // these zeros are the program's own
			clear(want[appended:])
			check(t, errors.Join(err, failed, unix.Msync(m, unix.MS_SYNC), same(b+name, want, name)))
		}
	})
}

// A write begins beyond the kernel's size, in a cached page that also has the bytes of a node which has left the file.
func TestAWriteInTheLastPageKeepsWhatOthersAppend(t *testing.T) {
	const old, appended, size = 100, 2000, 3000
	withAllWrites(t, func(t *testing.T, a, b string) {
		for name, access := range map[string]int{"/mapped": unix.O_RDWR, "/read": unix.O_WRONLY} {
			want := make([]byte, size)
			copy(want[old:], random(1, appended))
			other := syncedZeros(t, b+name, old)
			fd, reader := open(t, a+name, access), open(t, a+name, unix.O_RDONLY)
			m, err := unix.Mmap(reader, 0, size, unix.PROT_READ, unix.MAP_SHARED)
			check(t, err)
			store := func() {}
			if access == unix.O_RDWR {
				m := mapShared(t, fd, size)
				store = func() { m[0]++; want[0]++ }
			}
			check(t, write(other, want[old:][:appended], old))
			leave(t, other)
			for range 20 { // each READ lets the page stay for 1 ms more
				want[1] = m[1]
				check(t, write(fd, []byte{0}, 2))
				store()
			}
			check(t, write(fd, []byte{0}, size-1))
			if store(); !bytes.Equal(m, want) {
				t.Errorf("%s: the mapping differs at %d", name, differ(m, want))
			}
			if err := errors.Join(unix.Munmap(m), unix.Fsync(fd), same(b+name, want, name)); err != nil {
				t.Error(err)
			}
		}
	})
}

// A write fills the page that a truncation has just extended, and so no READ precedes the program's zeros.
func TestMappedZerosAfterATruncation(t *testing.T) {
	const old, rounds = 100, 20
	size := os.Getpagesize()
	withAllWrites(t, func(t *testing.T, a, b string) {
		for round := range rounds {
			name := fmt.Sprint("/", round)
			syncedZeros(t, b+name, old)
			fd := open(t, a+name, unix.O_RDWR)
			m := mapShared(t, fd, size)
			for _, end := range []int{size, old, size}[:1+round%3] {
				check(t, unix.Ftruncate(fd, int64(end)))
			}
			check(t, write(fd, random(1, size), 0))
			clear(m)
			check(t, errors.Join(unix.Msync(m, unix.MS_SYNC), same(b+name, make([]byte, size), name)))
		}
	})
}

// The reply to a change of attributes also has the size, and the kernel then clears what lay beyond its old one.
func TestNewAttributesKeepWhatOthersAppend(t *testing.T) {
	const old, appended = 100, 2000
	withAllWrites(t, func(t *testing.T, a, b string) {
		for name, change := range map[string]func(fd int) error{
			"/chmod":  func(fd int) error { return unix.Fchmod(fd, 0o600) },
			"/chown":  func(fd int) error { return unix.Fchown(fd, -1, os.Getegid()) },
			"/utimes": func(fd int) error { return unix.Futimes(fd, nil) },
		} {
			want := append(make([]byte, old), random(1, appended)...)
			other := syncedZeros(t, b+name, old)
			fd, direct := open(t, a+name, unix.O_RDWR), open(t, a+name, unix.O_WRONLY)
			m := mapShared(t, fd, old)
			check(t, errors.Join(write(other, want[old:], old), unix.Fsync(other)))
			for range 20 { // each READ lets the page stay for 1 ms more
				check(t, write(direct, []byte{0}, 2))
				m[0]++
			}
			want[0] = 20
			if err := errors.Join(change(fd), unix.Msync(m, unix.MS_SYNC), same(b+name, want, name)); err != nil {
				t.Error(err)
			}
		}
	})
}
