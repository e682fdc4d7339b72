package mount_test

import (
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// A queue of directories: the clients take turns at moving a task on, also back to where a kernel has had it, and also
// while it is in use.
func TestDirectoriesThatOthersMoved(t *testing.T) {
	a, b := two(t)
	for _, d := range []string{"/0/task/sub", "/0/other", "/1", "/2"} {
		check(t, os.MkdirAll(a+d, 0o755))
	}
	held, err := os.Open(a + "/0/task")
	check(t, err)
	defer held.Close()
	ino := stat(t, a+"/0/task").Ino
	for i := range 12 {
		m, from, to := []string{b, a}[i%2], fmt.Sprint("/", i%3), fmt.Sprint("/", (i+1)%3)
		if i%4 == 3 {
			stat(t, m+from+"/task/sub")
		}
		want(t, "rename", unix.Rename(m+from+"/task", m+to+"/task"), 0)
		create(t, fmt.Sprint(m, to, "/task/f", i), 'x')
		var st unix.Stat_t
		if check(t, unix.Fstatat(int(held.Fd()), fmt.Sprint("f", i), &st, 0)); stat(t, m+to+"/task").Ino != ino {
			t.Error("the directory has another inode number")
		}
	}
	// Both names of one call have moved.
	stat(t, a+"/0/other")
	check(t, errors.Join(unix.Rename(b+"/0/task", b+"/1/task"), unix.Rename(b+"/0/other", b+"/2/other")))
	want(t, "exchange", unix.Renameat2(unix.AT_FDCWD, a+"/1/task", unix.AT_FDCWD, a+"/2/other", unix.RENAME_EXCHANGE), 0)
	stat(t, b+"/2/other/sub")
}

func TestThePathOfAnOpenDirectoryFollowsAMove(t *testing.T) {
	a, b := two(t)
	check(t, errors.Join(os.MkdirAll(a+"/from/d", 0o755), os.Mkdir(a+"/to", 0o755)))
	d, err := os.Open(a + "/from/d")
	check(t, err)
	defer d.Close()
	check(t, unix.Rename(b+"/from/d", b+"/to/d"))
	stat(t, a+"/to/d")
	stat(t, a+"/to/d")
	if path, err := os.Readlink(fmt.Sprint("/proc/self/fd/", d.Fd())); path != a+"/to/d" {
		t.Errorf("it is at %s: %v", path, err)
	}
}

func TestPathsInADirectoryThatAnotherRemoved(t *testing.T) {
	a, b := two(t)
	check(t, os.MkdirAll(a+"/d/sub", 0o755))
	create(t, a+"/f", 'x')
	d, err := os.Open(a + "/d")
	check(t, err)
	defer d.Close()
	check(t, os.RemoveAll(b+"/d"))
	fd := int(d.Fd())
	var st unix.Stat_t
	want(t, "stat of a name", unix.Fstatat(fd, "sub", &st, 0), unix.ENOENT)
	want(t, "mkdir", unix.Mkdirat(fd, "new", 0o755), unix.ENOENT)
	want(t, "rename into it", unix.Renameat(unix.AT_FDCWD, a+"/f", fd, "f"), unix.ENOENT)
	want(t, "link into it", unix.Linkat(unix.AT_FDCWD, a+"/f", fd, "f", 0), unix.ENOENT)
	_, err = unix.Openat(fd, "new", unix.O_CREAT|unix.O_WRONLY, 0o644)
	want(t, "create", err, unix.ENOENT)
	want(t, "stat of itself", unix.Fstatat(fd, ".", &st, 0), 0)
}

// One client removes, replaces and moves all the time what the other uses.
func TestNoPathIsStale(t *testing.T) {
	a, b := two(t)
	check(t, errors.Join(os.MkdirAll(a+"/p/moving", 0o755), os.Mkdir(a+"/q", 0o755), os.Symlink("p", a+"/link")))
	done := make(chan struct{})
	var wg sync.WaitGroup
	use := func(calls func() []error) {
		wg.Go(func() {
			for {
				if err := errors.Join(calls()...); errors.Is(err, unix.ESTALE) {
					t.Error(err)
					return
				}
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
	second := func(_ any, err error) error { return err }
	use(func() []error {
		return []error{
			second(os.Stat(a + "/d/f")), os.Chmod(a+"/d", 0o755), second(os.ReadDir(a + "/d")), os.WriteFile(a+"/d/g", nil, 0o644),
			os.Link(a+"/d/f", a+"/d/l"), os.Mkdir(a+"/d/sub", 0o755), os.Remove(a + "/d/sub"), os.Rename(a+"/d/g", a+"/q/g"), os.Rename(a+"/q/g", a+"/d/g"),
		}
	})
	use(func() []error {
		if _, err := os.Stat(a + "/link"); err != nil {
			t.Errorf("a link that is always there: %v", err)
		}
		return []error{os.Rename(a+"/q/moving", a+"/p/moving"), second(os.Stat(a + "/p/moving"))}
	})
	for range 15 {
		_ = errors.Join(os.Mkdir(b+"/d", 0o755), os.WriteFile(b+"/d/f", nil, 0o644), os.RemoveAll(b+"/d"), os.Rename(b+"/p/moving", b+"/q/moving"))
		if err := errors.Join(os.Symlink("p", b+"/next"), os.Rename(b+"/next", b+"/link")); err != nil {
			t.Error(err)
		}
	}
	close(done)
	wg.Wait()
}

// Threads of both clients move the same directories between parents, into each other and over each other.
func TestNoRenameIsStale(t *testing.T) {
	a, b := two(t)
	paths := []string{"/p/x", "/q/x", "/r/x", "/p/y", "/q/y", "/p/x/z", "/q/x/z", "/q/y/z"}
	for _, d := range []string{"/p/x/z", "/q/y", "/r"} {
		check(t, os.MkdirAll(a+d, 0o755))
	}
	var wg sync.WaitGroup
	for i := range 8 {
		wg.Go(func() {
			m, r := []string{a, b}[i%2], rand.New(rand.NewPCG(uint64(i), 0))
			for n := 0; n < *renames && !t.Failed(); n++ {
				from, to := m+paths[r.IntN(len(paths))], m+paths[r.IntN(len(paths))]
				var err error
				switch r.IntN(8) {
				case 0:
					err = os.Mkdir(from, 0o755)
				case 1, 2:
					_, err = os.Stat(from)
				case 3:
					err = unix.Renameat2(unix.AT_FDCWD, from, unix.AT_FDCWD, to, unix.RENAME_EXCHANGE)
				default:
					err = unix.Rename(from, to)
				}
				if errors.Is(err, unix.ESTALE) || errors.Is(err, unix.ELOOP) {
					t.Errorf("step %d, %s to %s: %v", n, from, to, err)
				}
			}
		})
	}
	wg.Wait()
}

var renames = flag.Int("renames", 300, "steps of each thread in TestNoRenameIsStale")

// The kernel cannot move a directory below one that it has inside of it.
func TestDirectoriesThatAnotherTurnedInsideOut(t *testing.T) {
	a, b := two(t)
	check(t, os.MkdirAll(a+"/outer/inner", 0o755))
	inner := open(t, a+"/outer/inner", unix.O_RDONLY)
	check(t, errors.Join(unix.Rename(b+"/outer/inner", b+"/inner"), unix.Rename(b+"/outer", b+"/inner/outer")))
	want(t, "stat", unix.Fstatat(inner, "outer", new(unix.Stat_t), 0), 0)
}

// The kernel takes the directory that it had found for dead, but the call has removed the one that got its name
// meanwhile.
func TestADirectoryThatEscapedItsRemovalStaysUsable(t *testing.T) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	s, root := mounttest.Shared(t)
	// The timeout keeps the name between the kernel's look-up and its request.
	a, b := s.Mount(t, "escaped", "entry_timeout=600")+"/escaped", root+"/escaped"
	t.Cleanup(func() { check(t, os.RemoveAll(b)) })
	check(t, errors.Join(os.MkdirAll(b+"/d/inner", 0o755), os.Mkdir(b+"/gone", 0o755)))
	gone := open(t, a+"/gone", unix.O_PATH)
	open(t, a+"/d", unix.O_PATH)
	check(t, errors.Join(unix.Rmdir(b+"/gone"), unix.Rename(b+"/d", b+"/moved"), unix.Mkdir(b+"/d", 0o755)))
	// After this failure the mount takes the thread's next call for a second try, which it must not refuse.
	if unix.Mkdirat(gone, "x", 0o755) == nil {
		t.Fatal("mkdir succeeded in a removed directory")
	}
	check(t, unix.Rmdir(a+"/d"))
	if list, err := os.ReadDir(a + "/moved"); err != nil || len(list) != 1 {
		t.Errorf("the moved directory has %v: %v", list, err)
	}
}
