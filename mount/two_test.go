package mount_test

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// Two mounts of one cluster, each with a client of its own: each sees the changes of the other at once.

func two(t *testing.T) (a, b string) {
	t.Helper()
	s, root := mounttest.Shared(t)
	a, err := os.MkdirTemp(root, "two")
	check(t, err)
	t.Cleanup(func() { check(t, os.RemoveAll(a)) })
	return a, s.Mount(t, "second", "suid,dev") + a[len(root):]
}

func TestNamesAreSeenAtOnce(t *testing.T) {
	a, b := two(t)
	for i := range 10 {
		n := fmt.Sprint("/n", i)
		create(t, a+n, 'x')
		content(t, b+n, "x")
		check(t, unix.Rename(b+n, b+n+"r"))
		want(t, "stat of the old name", unix.Stat(a+n, new(unix.Stat_t)), unix.ENOENT)
		check(t, os.Chmod(a+n+"r", 0o600))
		if st := stat(t, b+n+"r"); st.Mode&0o777 != 0o600 {
			t.Errorf("mode %o", st.Mode)
		}
		check(t, unix.Unlink(b+n+"r"))
		want(t, "stat of what is gone", unix.Stat(a+n+"r", new(unix.Stat_t)), unix.ENOENT)
	}
	want(t, "mkdir", unix.Mkdir(a+"/d", 0o755), 0)
	want(t, "mkdir by the other", unix.Mkdir(b+"/d", 0o755), unix.EEXIST)
}

// A kernel that keeps the names of directories on a path has forgotten them when another client's rename returns.
func TestPathsAreSeenAtOnce(t *testing.T) {
	a, b := two(t)
	check(t, os.MkdirAll(a+"/top/d0/in", 0o755))
	create(t, a+"/top/d0/in/f", 'x')
	from, to := a, b
	for i := range 20 {
		was, is := fmt.Sprint("/top/d", i), fmt.Sprint("/top/d", i+1)
		for range 10 {
			stat(t, to+was+"/in/f")
		}
		check(t, unix.Rename(from+was, from+is))
		want(t, "stat of the old path", unix.Stat(to+was+"/in/f", new(unix.Stat_t)), unix.ENOENT)
		stat(t, to+is+"/in/f")
		from, to = to, from
	}
	check(t, unix.Unlink(b+"/top/d20/in/f"))
	stat(t, a+"/top/d20/in")
	check(t, unix.Rmdir(a+"/top/d20/in"))
	want(t, "stat of what is gone", unix.Stat(b+"/top/d20/in", new(unix.Stat_t)), unix.ENOENT)
}

func TestBytesAreSeenAtOnce(t *testing.T) {
	a, b := two(t)
	w := open(t, a+"/f", unix.O_CREAT|unix.O_RDWR)
	check(t, write(w, random(1, 300_000), 0)) // in the writer's memory yet
	r := open(t, b+"/f", unix.O_RDWR)
	p := make([]byte, 100)
	for i := range 20 {
		from, to, off := w, r, int64(i*10_000)
		if i%2 == 1 {
			from, to = r, w
		}
		line := fmt.Sprintf("line %d", i)
		check(t, write(from, []byte(line), off))
		if n, err := unix.Pread(to, p[:len(line)], off); err != nil || string(p[:n]) != line {
			t.Errorf("the other reads %q, %v, want %q", p[:n], err, line)
		}
	}
	check(t, write(w, []byte("longer"), 1<<20))
	if st := stat(t, b+"/f"); st.Size != 1<<20+6 {
		t.Errorf("the other sees %d bytes", st.Size)
	}
	check(t, unix.Ftruncate(r, 5))
	if st := fstat(t, w); st.Size != 5 {
		t.Errorf("after truncation by the other: %d bytes", st.Size)
	}
}

// Pages that the kernel keeps of a file, for mappings and sendfile(2), are read anew each time that another client has
// written.
func TestPagesAreRefreshed(t *testing.T) {
	a, b := two(t)
	fd := open(t, create(t, a+"/f", 'x'), unix.O_RDWR)
	m, err := unix.Mmap(fd, 0, 1, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	check(t, err)
	defer func() { check(t, unix.Munmap(m)) }()
	if m[0] != 'x' {
		t.Fatalf("mapped %q", m[0])
	}
	out, err := os.Create(t.TempDir() + "/out")
	check(t, err)
	defer out.Close()
	sent := func() byte {
		var off int64
		p := make([]byte, 1)
		check(t, out.Truncate(0))
		_, err := unix.Seek(int(out.Fd()), 0, unix.SEEK_SET)
		check(t, err)
		_, err = unix.Sendfile(int(out.Fd()), fd, &off, 1)
		check(t, err)
		_, err = out.ReadAt(p, 0)
		check(t, err)
		return p[0]
	}
	writer := open(t, b+"/f", unix.O_RDWR)
	for c := byte('a'); c < 'k'; c++ {
		check(t, write(writer, []byte{c}, 0))
		eventually(t, "refreshed page", func() bool { return m[0] == c })
		eventually(t, "sendfile of what is there", func() bool { return sent() == c })
	}
}

// Two clients store into one mapped page: each changes its own bytes only.
func TestNeighboursInAPage(t *testing.T) {
	a, b := two(t)
	create(t, a+"/f", bytes.Repeat([]byte("."), 4800)...)
	var ms [2][]byte
	for i, dir := range []string{a, b} {
		m, err := unix.Mmap(open(t, dir+"/f", unix.O_RDWR), 0, 4800, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
		check(t, err)
		defer func() { check(t, unix.Munmap(m)) }()
		ms[i] = m
		m[0] = '.' // both have the pages, and have stored into them
	}
	var wg sync.WaitGroup
	for i, m := range ms {
		wg.Go(func() {
			for at := 8 * i; at < len(m); at += 16 {
				copy(m[at:at+8], "AAAABBBB"[4*i:][:4])
				copy(m[at+4:at+8], m[at:])
			}
			if err := unix.Msync(m, unix.MS_SYNC); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	check(t, same(a+"/f", bytes.Repeat([]byte("AAAAAAAABBBBBBBB"), 300), "after stores by two"))
}

// An open with O_CREAT that comes later than another client's opens the existing file by the kernel's rules, however
// often that file is made and removed meanwhile.
func TestCreateMeetsCreate(t *testing.T) {
	a, b := two(t)
	check(t, unix.Chmod(a, 0o777))
	stop, done := make(chan struct{}), make(chan struct{})
	go func() { // root's, and closed to others
		defer close(done)
		for {
			select {
			case <-stop:
				return
			default:
			}
			if fd, err := unix.Open(b+"/f", unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o600); err == nil {
				_, _ = unix.Write(fd, []byte("secret"))
				if st := new(unix.Stat_t); unix.Fstat(fd, st) == nil && st.Size != 6 {
					t.Errorf("somebody changed the size to %d", st.Size)
				}
				unix.Close(fd)
			}
			_ = unix.Unlink(b + "/f")
		}
	}()
	seen := map[string]int{}
	asUser(t, me, me, func() {
		for range 300 {
			fd, err := unix.Open(a+"/f", unix.O_CREAT|unix.O_TRUNC|unix.O_RDWR|unix.O_CLOEXEC, 0o644)
			what := "mine"
			if err == nil {
				if st := new(unix.Stat_t); unix.Fstat(fd, st) != nil || st.Uid != me {
					what = fmt.Sprintf("a file of user %d", st.Uid)
				}
				unix.Close(fd)
				_ = unix.Unlink(a + "/f")
			} else {
				var errno syscall.Errno
				errors.As(err, &errno)
				what = name(errno)
			}
			seen[what]++
		}
	})
	close(stop)
	<-done
	t.Log(seen)
	for what := range seen {
		if what != "mine" && what != "EACCES" {
			t.Errorf("open: %s", what)
		}
	}
}

// A rename replaces nothing that the kernel has not checked: in a sticky directory, only one's own.
func TestRenameMeetsCreate(t *testing.T) {
	a, b := two(t)
	check(t, unix.Chmod(a, 0o1777))
	stop, done := make(chan struct{}), make(chan struct{})
	go func() { // root's
		defer close(done)
		for {
			select {
			case <-stop:
				return
			default:
			}
			fd, err := unix.Open(b+"/f", unix.O_CREAT|unix.O_EXCL|unix.O_WRONLY|unix.O_CLOEXEC, 0o600)
			if err != nil {
				_ = unix.Unlink(b + "/f") // the other's
				continue
			}
			if st := new(unix.Stat_t); unix.Fstat(fd, st) != nil || st.Nlink != 1 {
				t.Errorf("somebody replaced it: %d links", st.Nlink)
			}
			unix.Close(fd)
			if err := unix.Unlink(b + "/f"); err != nil {
				t.Errorf("somebody removed it: %v", err)
			}
		}
	}()
	seen := map[string]int{}
	asUser(t, me, me, func() {
		for range 300 {
			create(t, a+"/mine")
			err := unix.Rename(a+"/mine", a+"/f")
			var errno syscall.Errno
			errors.As(err, &errno)
			if seen[name(errno)]++; err == nil {
				if err := unix.Unlink(a + "/f"); !errors.Is(err, unix.ENOENT) && !errors.Is(err, unix.EPERM) {
					check(t, err)
				}
			}
		}
	})
	close(stop)
	<-done
	t.Log(seen)
	for what := range seen {
		if what != name(0) && what != "EPERM" {
			t.Errorf("rename: %s", what)
		}
	}
}

func TestAppendByTwoClients(t *testing.T) {
	a, b := two(t)
	const each = 30
	var wg sync.WaitGroup
	for i, dir := range []string{a, b, a, b} {
		cmd := mounttest.Play("append", dir+"/log", fmt.Sprint(each), string(rune('a'+i)))
		wg.Go(func() {
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%v: %s", err, out)
			}
		})
	}
	wg.Wait()
	log, err := os.ReadFile(b + "/log")
	check(t, err)
	if len(log) != 4*each*64 {
		t.Fatalf("%d bytes, want %d", len(log), 4*each*64)
	}
	for i := 0; i < len(log); i += 64 {
		if !bytes.Equal(log[i:i+64], bytes.Repeat(log[i:i+1], 64)) {
			t.Fatalf("the record at %d is torn", i)
		}
	}
}

func TestLocksOfTwoClients(t *testing.T) {
	a, b := two(t)
	la, lb := newLocker(t, a+"/f"), newLocker(t, b+"/f")
	la.want("setlk w 0 10", "ok")
	lb.want("setlk r 5 1", "EAGAIN")
	lb.want("getlk w 0 0", "w 0 10 0") // only the other machine knows the process id
	la.want("flock ex", "ok")
	lb.want("flock sh nb", "EAGAIN")
	lb.send("setlkw w 0 1")
	lb.blocked()
	la.end()
	if got := lb.answer(); got != "ok" {
		t.Errorf("the waiter got %s", got)
	}
}

func TestUnlinkedByAnother(t *testing.T) {
	a, b := two(t)
	fd := open(t, create(t, a+"/f", 'x'), unix.O_RDWR)
	check(t, unix.Unlink(b+"/f"))
	check(t, write(fd, []byte("still"), 0))
	p := make([]byte, 10)
	if n, err := unix.Pread(fd, p, 0); err != nil || string(p[:n]) != "still" {
		t.Errorf("%q, %v", p[:n], err)
	}
	if st := fstat(t, fd); st.Nlink != 0 {
		t.Errorf("%d links", st.Nlink)
	}
}

// With timeouts and the page cache the mount does less for each call, and the single client's view is as strict.
func TestCachedMount(t *testing.T) {
	s, _ := mounttest.Shared(t)
	dir := s.Mount(t, "cached", "cache=page,entry_timeout=1,attr_timeout=1")
	data := random(9, 3<<20)
	for i := range 50 { // enough for READDIRPLUS to come in parts
		create(t, fmt.Sprintf("%s/cached%02d", dir, i), data[:i]...)
	}
	es, err := os.ReadDir(dir)
	check(t, err)
	n := 0
	for _, e := range es {
		var i int
		if _, err := fmt.Sscanf(e.Name(), "cached%d", &i); err != nil {
			continue
		}
		n++
		info, err := e.Info()
		if err != nil || info.Size() != int64(i) {
			t.Errorf("%s: %v, %v", e.Name(), info, err)
		}
		check(t, os.Remove(dir+"/"+e.Name()))
	}
	if n != 50 {
		t.Errorf("%d entries", n)
	}
	f := create(t, dir+"/big", data...)
	check(t, same(f, data, "through the page cache"))
	copy(data[100:], "changed")
	fd := open(t, f, unix.O_RDWR)
	check(t, write(fd, []byte("changed"), 100))
	check(t, same(f, data, "after a change"))
	check(t, os.Remove(f))
	if out, err := mounttest.Play("mmap", dir+"/m").CombinedOutput(); err != nil {
		t.Errorf("mmap: %v: %s", err, out)
	}
	check(t, os.Remove(dir+"/m"))
}
