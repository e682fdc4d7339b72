package mount_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

func TestAccessTime(t *testing.T) {
	d := posix(t)
	f := create(t, d+"/f", 'x')
	atime := func() int64 { st := stat(t, f); return st.Atim.Nano() }
	read := func(flags int) {
		t.Helper()
		fd := open(t, f, unix.O_RDONLY|flags)
		_, err := unix.Pread(fd, make([]byte, 1), 0)
		check(t, err)
		check(t, unix.Close(fd))
	}
	long := time.Now().Add(-48 * time.Hour)
	check(t, os.Chtimes(f, long, long))
	read(unix.O_NOATIME)
	read(0)
	was := atime()
	if was <= long.UnixNano() {
		t.Error("the access time is not updated")
	}
	read(0)
	if now := atime(); now != was {
		t.Errorf("two reads in a row change the access time from %d to %d", was, now)
	}
	fd := open(t, f, unix.O_RDONLY) // a file that is open all the while is no exception
	defer func() { check(t, unix.Close(fd)) }()
	long = time.Now().Add(-25 * time.Hour)
	check(t, os.Chtimes(f, long, long.Add(-time.Hour)))
	read(0)
	if atime() <= long.UnixNano() {
		t.Error("a day later the access time is not updated")
	}
}

func TestStrictAccessTime(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir, err := os.MkdirTemp(s.Mount(t, "strict", "strictatime"), "atime")
	check(t, err)
	defer func() { check(t, os.RemoveAll(dir)) }()
	for _, size := range []int{1, 200 << 10} {
		f := create(t, fmt.Sprint(dir, "/f", size), make([]byte, size)...)
		for i := range 30 { // on the way the directory is delegated
			was := stat(t, f)
			_, err := os.ReadFile(f)
			check(t, err)
			if now := stat(t, f); now.Atim.Nano() <= was.Atim.Nano() || now.Mtim != was.Mtim || now.Ctim != was.Ctim {
				t.Fatalf("read %d of %d bytes changes %+v into %+v", i, size, was, now)
			}
		}
	}
}

// The purge must hear of the reads of a file like py.typed, although they return nothing.
func TestAccessTimeOfEmptyFile(t *testing.T) {
	d := posix(t)
	for _, flags := range []int{unix.O_RDONLY, unix.O_RDONLY | unix.O_DIRECT} {
		f, long := create(t, fmt.Sprint(d, "/", flags)), time.Now().Add(-48*time.Hour)
		check(t, os.Chtimes(f, long, long))
		fd := open(t, f, flags)
		_, err := unix.Pread(fd, make([]byte, 4096), 0)
		check(t, err)
		check(t, unix.Close(fd))
		if st := stat(t, f); st.Atim.Nano() <= long.UnixNano() {
			t.Errorf("a read with flags %#o leaves the access time", flags)
		}
	}
}
