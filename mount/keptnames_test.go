package mount_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/mount/mounttest"
)

// manyFiles makes n files of one byte, and returns their names in that order.
func manyFiles(t *testing.T, dir string, n int) (names []string) {
	t.Helper()
	check(t, os.MkdirAll(dir, 0o755))
	for i := range n {
		names = append(names, filepath.Base(create(t, fmt.Sprint(dir, "/f", i), 'x')))
	}
	return names
}

// describe lists a directory often enough that the kernel keeps its names for long, and returns what stat says of
// some.
func describe(t *testing.T, dir string, listings int) (all []string) {
	t.Helper()
	for range listings {
		_, err := os.ReadDir(dir)
		check(t, err)
	}
	for _, name := range []string{"f0", "f1", "new", "../f0", "../new"} {
		var st unix.Stat_t
		err := unix.Lstat(dir+"/"+name, &st)
		text, _ := os.ReadFile(dir + "/" + name)
		all = append(all, fmt.Sprint(name, err, st.Ino, st.Mode, st.Nlink, st.Size, st.Mtim, string(text)))
	}
	return all
}

// A kernel that keeps the names of a busy directory shows each change at once: its own, and those of another client.
func TestKeptNamesFollowChanges(t *testing.T) {
	for name, change := range map[string]func(by, keeper string) error{
		"create":  func(d, _ string) error { return os.WriteFile(d+"/new", nil, 0o644) },
		"unlink":  func(d, _ string) error { return os.Remove(d + "/f0") },
		"replace": func(d, _ string) error { return os.Rename(d+"/f0", d+"/f1") },
		"write":   func(d, _ string) error { return os.WriteFile(d+"/f0", []byte("longer"), 0) },
		"chmod":   func(d, _ string) error { return os.Chmod(d+"/f0", 0o600) },
		"link":    func(d, _ string) error { return os.Link(d+"/f0", d+"/../new") },
		"move twice": func(d, keeper string) error {
			return errors.Join(os.Rename(keeper+"/f0", keeper+"/../f0"), os.Rename(d+"/../f0", d+"/../new"))
		},
	} {
		for _, own := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", own ", own), func(t *testing.T) {
				a, b := two(t)
				a, b = a+"/d", b+"/d"
				manyFiles(t, a, 20)
				describe(t, b, 1)
				before := describe(t, b, 10)
				check(t, change(map[bool]string{false: a, true: b}[own], b))
				if got, is := describe(t, b, 0), describe(t, a, 0); !slices.Equal(got, is) || slices.Equal(got, before) {
					t.Errorf("the kernel shows\n%q, the other one\n%q, before\n%q", got, is, before)
				}
			})
		}
	}
}

// Each create holds the directory's lock in its kernel while it waits for the other client.
func TestKeepersCreateAtOnce(t *testing.T) {
	a, b := two(t)
	manyFiles(t, a, 20)
	for _, d := range []string{b, a, b, a} {
		describe(t, d, 10)
	}
	var errs [2]error
	var wg sync.WaitGroup
	for i, d := range []string{a, b} {
		wg.Go(func() { errs[i] = unix.Mknod(d+"/new", unix.S_IFREG, 0) })
	}
	wg.Wait()
	if !slices.Contains(errs[:], nil) || !errors.Is(errors.Join(errs[:]...), unix.EEXIST) {
		t.Errorf("two clients make one name: %v", errs)
	}
}

func TestANewFileShowsChangesOfOthers(t *testing.T) {
	a, b := two(t)
	for i := range 5 {
		d := fmt.Sprint("/d", i)
		manyFiles(t, a+d, 3)
		fd := open(t, a+d+"/new", unix.O_CREAT|unix.O_RDWR)
		check(t, os.Chmod(b+d+"/new", 0o400))
		var st unix.Stat_t
		check(t, errors.Join(unix.Fstat(fd, &st), unix.Close(fd)))
		if st.Mode&0o777 != 0o400 {
			t.Errorf("mode %o", st.Mode)
		}
	}
}

// Files are listed in the order in which they were made. A position is good for another handle, whatever has changed.
func TestOrderOfAListing(t *testing.T) {
	a, b := two(t)
	names := manyFiles(t, a, 100)
	list := func(from int64) (names []string, offs []int64) {
		fd := open(t, b, unix.O_RDONLY|unix.O_DIRECTORY)
		defer unix.Close(fd)
		_, err := unix.Seek(fd, from, 0)
		check(t, err)
		for es := getdents(t, fd); len(es) > 0; es = getdents(t, fd) {
			for _, e := range es {
				names, offs = append(names, e.name), append(offs, e.off)
			}
		}
		return names, offs
	}
	got, offs := list(2)
	made := slices.DeleteFunc(slices.Clone(got), func(n string) bool { return n == "f0" }) // the service numbered the first
	if len(got) != len(names) || !slices.Equal(made, names[1:]) {
		t.Fatalf("the listing is %q", got)
	}
	check(t, errors.Join(os.Remove(a+"/"+got[50]), os.Link(a+"/"+got[70], a+"/second")))
	rest, _ := list(offs[50])
	if rest = slices.DeleteFunc(rest, func(n string) bool { return n == "second" }); !slices.Equal(rest, got[51:]) {
		t.Errorf("after %s come %q", got[50], rest)
	}
	// Among so many names of one file some share an offset, so that they come in the order of their cookies.
	const links = 800
	for i := range links {
		check(t, os.Link(a+"/f1", fmt.Sprint(a, "/l", i)))
	}
	got, offs = list(2)
	if rest, _ := list(offs[10]); len(got) != len(names)+links || !slices.Equal(rest, got[11:]) {
		t.Errorf("%d entries, and %d after the eleventh", len(got), len(rest))
	}
}

// Python's import lists a directory again only if its mtime has changed.
func TestAListedDirectoryShowsItsNewTimeAtOnce(t *testing.T) {
	s := mounttest.Own(t)
	a, b := s.Point(t, "mnt"), s.Mount(t, "second", "")
	for i := range 8 {
		check(t, os.MkdirAll(fmt.Sprint(a, "/lib/pkg", i), 0o755))
	}
	for i := range 8 {
		for _, dir := range []string{fmt.Sprint("/lib/pkg", i), ""} {
			var was unix.Stat_t
			for range 1 + i%2*60 { // with more, the directories are delegated
				_, err := os.ReadDir(b + dir)
				check(t, err)
				was = stat(t, b+dir)
			}
			check(t, os.Mkdir(fmt.Sprint(a, dir, "/new", i), 0o755))
			if now := stat(t, b+dir); now.Mtim == was.Mtim {
				t.Errorf("directory %q has its old mtime after change %d", dir, i)
			}
		}
	}
}

// A thread's next request tells the mount that its timeouts have begun, and another client's change then returns as
// soon as they are over. It is never earlier.
func TestAChangeOutlastsAThreadThatHasGoneOn(t *testing.T) {
	a, b := two(t)
	for i := range 10 {
		d := fmt.Sprint("/d", i)
		manyFiles(t, a+d, 2)
		by, keeper := a+d, b+d
		if i%2 == 1 { // the keeper has the directory for changes
			by, keeper = keeper, by
		}
		for range 20 {
			stat(t, keeper+"/f0")
			want(t, "the new name", unix.Access(keeper+"/new", unix.F_OK), unix.ENOENT)
			_, err := os.ReadFile(keeper + "/f1")
			check(t, err)
		}
		check(t, os.Rename(by+"/f0", by+"/new"))
		check(t, unix.Access(keeper+"/new", unix.F_OK))
		want(t, "the old name", unix.Access(keeper+"/f0", unix.F_OK), unix.ENOENT)
	}
}
