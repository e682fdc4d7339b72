package mount_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

func mapShared(t *testing.T, fd, n int) []byte {
	t.Helper()
	m, err := unix.Mmap(fd, 0, n, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err)
	t.Cleanup(func() { check(t, unix.Munmap(m)) })
	return m
}

// A mapping is the buffer of a direct read on another file system, which answers only after the pages were dropped.
func TestMappingAsBuffer(t *testing.T) {
	a, b := two(t)
	t.Run("default", func(t *testing.T) { testMappingAsBuffer(t, a, b) })
	check(t, os.Mkdir(a+"/short", 0o755))
	a, b = a+"/short", b+"/short"
	t.Run("short requests", func(t *testing.T) { testMappingAsBuffer(t, again(t, a, "max_read=524288"), b) })
}

// again returns a directory of the shared mount in a new mount. Requests below 1 MiB fit into the retriever's pipe
// with any privileges.
func again(t *testing.T, dir, options string) string {
	t.Helper()
	s, root := mounttest.Shared(t)
	return s.Mount(t, "again", options) + dir[len(root):]
}

func testMappingAsBuffer(t *testing.T, a, b string) {
	page := os.Getpagesize()
	from, to, size := page+904, page+195_904, 192<<10+16*page // the first page lies outside the buffer
	type scene struct {
		here, there string
		fd          int
		m, want     []byte
	}
	mapAgain := func(t *testing.T, s *scene) { mapShared(t, open(t, s.here, unix.O_RDWR), 4096) }
	drops := map[string]func(*testing.T, *scene){
		"another mmap":   mapAgain,
		"msync and mmap": func(t *testing.T, s *scene) { check(t, unix.Msync(s.m, unix.MS_SYNC)); mapAgain(t, s) },
		"write-back and mmap": func(t *testing.T, s *scene) { // before Linux 6.16 the drop overtakes the WRITE
			// This READ is answered only when the mount has the spares of the earlier ones.
			mapShared(t, open(t, create(t, s.here+".next", 0), unix.O_RDWR), 1)[0]++
			check(t, unix.SyncFileRange(s.fd, 0, 0, unix.SYNC_FILE_RANGE_WRITE))
			mapShared(t, s.fd, 4096)
		},
		"longer file": func(t *testing.T, s *scene) {
			check(t, unix.Ftruncate(s.fd, int64(size+1)))
			s.want = append(s.want, 0)
		},
		"write beside it": func(t *testing.T, s *scene) {
			check(t, write(s.fd, []byte("near"), int64(from-4)))
			copy(s.want[from-4:], "near")
		},
		"another client": func(t *testing.T, s *scene) {
			check(t, write(open(t, s.there, unix.O_RDWR), []byte("far"), int64(to)))
			copy(s.want[to:], "far")
		},
		"read-ahead": func(t *testing.T, s *scene) { mapAgain(t, s); s.m[0], s.want[0] = 7, 7 },
	}
	ends := map[string]func(*testing.T, *scene){
		"load": func(t *testing.T, s *scene) {
			if !bytes.Equal(s.m, s.want[:size]) {
				t.Errorf("the mapping differs at %d", differ(s.m, s.want))
			}
		},
		"read": func(t *testing.T, s *scene) { check(t, same(s.here, s.want, "this client")) },
		"msync": func(t *testing.T, s *scene) {
			check(t, unix.Msync(s.m, unix.MS_SYNC))
			check(t, same(s.there, s.want, "the other client"))
		},
	}
	slow := newSlowFile(t)
	run := func(name string, drop, end func(*testing.T, *scene)) {
		t.Run(name, func(t *testing.T) {
			s := &scene{here: a + "/" + name, there: b + "/" + name, want: random(1, size)}
			s.fd = open(t, create(t, s.here, s.want...), unix.O_RDWR)
			s.m = mapShared(t, s.fd, size)
			copy(s.want[from:to], random(2, to-from))
			clear(s.want[from+100:][:9000])
			check(t, slow.read(s.m[from:to], bytes.Clone(s.want[from:to]), func() { drop(t, s) }))
			end(t, s)
		})
	}
	for why, drop := range drops {
		for how, end := range ends {
			run(why+", "+how, drop, end)
		}
	}
	storeBeside := func(t *testing.T, s *scene) { mapAgain(t, s); s.m[from-1], s.want[from-1] = 7, 7 }
	run("store into the same page", storeBeside, func(t *testing.T, s *scene) { ends["msync"](t, s); ends["load"](t, s) })
	run("store over the late bytes", storeBeside, func(t *testing.T, s *scene) {
		for old := random(1, size)[from]; s.want[from] == old || s.want[from] == random(2, to-from)[0]; {
			s.want[from]++
		}
		s.m[from] = s.want[from]
		ends["msync"](t, s)
	})
	// The fault reads the buffer's last page ahead in a READ of its own, which the mount cannot refuse.
	run("read-ahead of one page", func(t *testing.T, s *scene) {
		apart := to + 2*page
		for _, at := range []int{to, apart} { // each write drops its page
			check(t, write(s.fd, s.want[at:][:1], int64(at)))
		}
		s.m[apart], s.want[apart] = 7, 7
	}, func(t *testing.T, s *scene) { ends["msync"](t, s); ends["load"](t, s) })
	// A page that was dropped would be read again by the loads, and hide the bytes that arrive after them.
	run("nothing drops the pages of a node that is alone", func(t *testing.T, s *scene) {
		check(t, unix.Msync(s.m, unix.MS_SYNC))
		check(t, errors.Join(unix.Fsync(s.fd), unix.Fchmod(s.fd, 0o640), unix.Fstat(s.fd, &unix.Stat_t{})))
		check(t, errors.Join(unix.Flock(s.fd, unix.LOCK_EX), unix.Flock(s.fd, unix.LOCK_UN)))
		readInSteps(t, open(t, s.here, unix.O_RDONLY), 0, 1, 1)
		if old := random(1, size); !bytes.Equal(s.m, old) {
			t.Errorf("during the call, the mapping differs at %d", differ(s.m, old))
		}
	}, ends["load"])
	run("no further call", drops["another client"], func(t *testing.T, s *scene) {
		eventually(t, "the other client has the bytes", func() bool { return same(s.there, s.want, "") == nil })
	})
	run("removed file", func(t *testing.T, s *scene) { check(t, os.Remove(s.here)); mapShared(t, s.fd, 4096) }, ends["load"])
	run("overwritten", mapAgain, func(t *testing.T, s *scene) {
		written, hole, cut := from+45_000, from+55_000, from+95_000
		check(t, write(s.fd, []byte("later"), int64(written)))
		check(t, unix.Fallocate(s.fd, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, int64(hole), 10_000))
		check(t, errors.Join(unix.Ftruncate(s.fd, int64(cut)), unix.Ftruncate(s.fd, int64(size))))
		copy(s.want[written:], "later")
		clear(s.want[hole:][:10_000])
		clear(s.want[cut:])
		ends["msync"](t, s)
	})
}

// The kernel clears parts of watched pages for a truncation. These zeros are nobody's write.
func TestClearedBytesAreNotWritten(t *testing.T) {
	a, b := two(t)
	want := random(3, 8192)
	fd := open(t, create(t, a+"/f", make([]byte, len(want))...), unix.O_RDWR)
	m := mapShared(t, fd, len(want))
	copy(m, want)
	check(t, errors.Join(unix.Msync(m, unix.MS_SYNC), unix.Ftruncate(fd, 5000)))
	check(t, write(open(t, b+"/f", unix.O_RDWR), want[5000:], 5000))
	fstat(t, fd)
	check(t, unix.Fsync(fd))
	check(t, same(b+"/f", want, "the other client"))
}

// While the mount retrieves a page all requests pass through a pipe, where each part of a writev takes a place.
func TestManyShortPartsBesideAMapping(t *testing.T) {
	a, _ := two(t)
	a = again(t, a, "max_read=1044480")
	m := mapShared(t, open(t, create(t, a+"/mapped", 0), unix.O_RDWR), 1)
	fd, want := open(t, create(t, a+"/parts"), unix.O_RDWR), random(5, 3000)
	zero := open(t, "/dev/zero", unix.O_RDONLY)
	var stop atomic.Bool
	ended := make(chan error, 1)
	go func() {
		var err error
		for more := true; more; more = err == nil && !stop.Load() {
			_, err = unix.Pwritev(fd, slices.Collect(slices.Chunk(want, 3)), 0)
		}
		ended <- err
	}()
	var err error
	for i := 0; i < 100 && err == nil; i++ {
		_, err = unix.Read(zero, m) // a store that raises no signal if the mount has ended
		err = errors.Join(err, unix.Msync(m, unix.MS_SYNC))
	}
	stop.Store(true)
	check(t, errors.Join(err, <-ended, same(a+"/parts", want, "the parts")))
}

// An append of 1 MiB is one request, so no other client's bytes come between its own.
func TestAppendsOfAFullRequest(t *testing.T) {
	const mib, each = 1 << 20, 8
	a, b := two(t)
	create(t, a+"/f")
	ended := make(chan error)
	for i, dir := range []string{a, b} {
		fd := open(t, dir+"/f", unix.O_WRONLY|unix.O_APPEND)
		record := mapShared(t, open(t, "/dev/zero", unix.O_RDWR), mib) // it begins on a page
		copy(record, bytes.Repeat([]byte{byte(i + 1)}, mib))
		go func() {
			var err error
			for n := 0; n < each && err == nil; n++ {
				_, err = unix.Write(fd, record)
			}
			ended <- err
		}()
	}
	check(t, errors.Join(<-ended, <-ended))
	wantWholeRecords(t, a+"/f", 2*each, mib)
}

func wantWholeRecords(t *testing.T, path string, records, length int) {
	t.Helper()
	all, err := os.ReadFile(path)
	if err != nil || len(all) != records*length {
		t.Fatalf("the file has %d bytes: %v", len(all), err)
	}
	for record := range slices.Chunk(all, length) {
		if n := bytes.Count(record, record[:1]); n != length {
			t.Fatalf("a record has %d bytes of another", length-n)
		}
	}
}

// mergeRole reads the file os.Args[1] into its place os.Args[3] in a mapping of os.Args[2].
func mergeRole() error {
	var off int
	in, err1 := os.Open(os.Args[1])
	out, err2 := os.OpenFile(os.Args[2], os.O_RDWR, 0)
	_, err3 := fmt.Sscan(os.Args[3], &off)
	m, err4 := unix.Mmap(int(out.Fd()), 0, off+mergedPart, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return err
	}
	_, err := in.ReadAt(m[off:], 0)
	return errors.Join(err, out.Close())
}

const mergedPart = 200_001

// Workers on two clients read their inputs straight into one mapped file. Neighbours share a page.
func TestWorkersMergeIntoAMapping(t *testing.T) {
	const workers = 8
	a, b := two(t)
	want := random(4, workers*mergedPart)
	check(t, os.Truncate(create(t, a+"/out"), int64(len(want))))
	for i := range workers {
		create(t, fmt.Sprint(a, "/", i), want[i*mergedPart:][:mergedPart]...)
	}
	for i := range workers {
		dir := []string{a, a, b}[i%3]
		worker := play(t, "merge", fmt.Sprint(dir, "/", i), dir+"/out", fmt.Sprint(i*mergedPart))
		check(t, worker.Start())
		defer func() { check(t, worker.Wait()) }()
	}
	t.Cleanup(func() { check(t, same(b+"/out", want, "the merged file")) })
}

// Only a page beyond the kernel's size has to go. Any other may be the buffer of a direct read.
func TestChmodKeepsTheMappedPagesOfALoneNode(t *testing.T) {
	a, _ := two(t)
	page := os.Getpagesize()
	fd := open(t, create(t, a+"/f", random(1, 2*page)...), unix.O_RDWR)
	m, want := mapShared(t, fd, 2*page), random(2, 2*page)
	check(t, newSlowFile(t).read(m, want, func() {
		check(t, unix.Fchmod(fd, 0o640))
		if old := random(1, 2*page); !bytes.Equal(m, old) {
			t.Errorf("during the call, the mapping differs at %d", differ(m, old))
		}
	}))
	if !bytes.Equal(m, want) {
		t.Errorf("the mapping differs at %d", differ(m, want))
	}
}
