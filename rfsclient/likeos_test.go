package rfsclient_test

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs/rfsclient"
)

// file and system are what packages os and rfsclient have in common.
type file interface {
	fs.ReadDirFile
	io.ReaderAt
	io.WriterAt
	io.WriteSeeker
	Sync() error
	Truncate(int64) error
}

type system struct {
	dir             string
	open            func(string, int, fs.FileMode) (file, error)
	stat, lstat     func(string) (fs.FileInfo, error)
	mkdir, mkdirAll func(string, fs.FileMode) error
	symlink, rename func(string, string) error
	readlink        func(string) (string, error)
	remove          func(string) error
}

func local(dir string) system {
	open := func(name string, flag int, perm fs.FileMode) (file, error) { return os.OpenFile(name, flag, perm) }
	rename := func(from, to string) error { // os.Rename refuses to replace any directory
		if err := syscall.Rename(from, to); err != nil {
			return &os.LinkError{Err: err}
		}
		return nil
	}
	return system{dir, open, os.Stat, os.Lstat, os.Mkdir, os.MkdirAll, os.Symlink, rename, os.Readlink, os.Remove}
}

func remote(c *rfsclient.Client, dir string) system {
	open := func(name string, flag int, perm fs.FileMode) (file, error) { return c.OpenFile(name, flag, perm) }
	return system{dir, open, c.Stat, c.Lstat, c.Mkdir, c.MkdirAll, c.Symlink, c.Rename, c.Readlink, c.Remove}
}

// tree makes a new directory with one name of each kind.
func (s system) tree(t *testing.T, name string) system {
	s.dir += "/" + name
	check(t, errors.Join(s.mkdirAll(s.dir+"/dir/sub", 0o777), s.mkdir(s.dir+"/empty", 0o750)))
	f, err := s.open(s.dir+"/file", os.O_WRONLY|os.O_CREATE, 0o666)
	check(t, err)
	check(t, errors.Join(errOf(f.Write([]byte("0123456789"))), f.Close()))
	for link, target := range map[string]string{"tofile": "file", "tosub": "dir/sub/", "dangling": "dir/new", "loop": "loop"} {
		check(t, s.symlink(target, s.dir+"/"+link))
	}
	return s
}

var paths = []string{
	"file", "file/", "file/x", "file/..", "dir", "dir/", "dir/.", "dir//sub", "empty", "new", "new/", "new/x", "new/../file", "tofile", "tofile/",
	"tosub", "tosub/", "tosub/../sub", "tosub/new", "dangling", "dangling/", "loop", "loop/x", "nul\x00", strings.Repeat("n", 256),
}

// outcome describes the results of a call, as far as file systems must agree on them.
func outcome(value any, err error) string {
	switch e := err.(type) {
	case nil:
	case *fs.PathError:
		return fmt.Sprintf("PathError %#v", e.Err)
	case *os.LinkError:
		return fmt.Sprintf("LinkError %#v", e.Err)
	default:
		return fmt.Sprint(value, " ", err)
	}
	if info, ok := value.(fs.FileInfo); ok && info.IsDir() {
		return fmt.Sprint(info.Name(), " ", info.Mode())
	} else if ok {
		return fmt.Sprint(info.Name(), " ", info.Mode(), " ", info.Size())
	}
	return fmt.Sprint(value)
}

// state describes all paths of a tree.
func (s system) state() (lines []string) {
	for _, p := range paths {
		lines = append(lines, fmt.Sprintf("%.20q: %s", p, outcome(s.lstat(s.dir+"/"+p))))
	}
	return append(lines, outcome(s.lstat(s.dir+"/dir/new")))
}

func compare(t *testing.T, what string, got, want []string) {
	t.Helper()
	for i := range want {
		if got[i] != want[i] {
			t.Errorf("%s, result %d: %s; package os has %s", what, i, got[i], want[i])
			return
		}
	}
}

func TestPathsAsInPackageOS(t *testing.T) {
	calls := map[string]func(s system, path string) string{
		"stat":     func(s system, p string) string { return outcome(s.stat(p)) },
		"readlink": func(s system, p string) string { return outcome(s.readlink(p)) },
		"mkdir":    func(s system, p string) string { return outcome(nil, s.mkdir(p, 0o777|fs.ModeSticky|fs.ModeSetgid)) },
		"mkdirall": func(s system, p string) string { return fmt.Sprint(s.mkdirAll(p, 0o700) == nil) },
		"symlink":  func(s system, p string) string { return outcome(nil, s.symlink("x", p)) },
		"remove":   func(s system, p string) string { return outcome(nil, s.remove(p)) },
		"from":     func(s system, p string) string { return outcome(nil, s.rename(p, s.dir+"/new")) },
		"file to":  func(s system, p string) string { return outcome(nil, s.rename(s.dir+"/file", p)) },
		"dir to":   func(s system, p string) string { return outcome(nil, s.rename(s.dir+"/dir", p)) },
	}
	for _, flag := range []int{os.O_RDONLY, os.O_WRONLY | os.O_TRUNC, os.O_RDONLY | os.O_CREATE, os.O_RDWR | os.O_CREATE | os.O_EXCL} {
		calls[fmt.Sprintf("open %#x", flag)] = func(s system, p string) string {
			f, err := s.open(p, flag, 0o666)
			if err != nil {
				return outcome(nil, err)
			}
			defer f.Close()
			return outcome(f.Stat())
		}
	}
	c := connect(t, shared)
	here, there := local(t.TempDir()), remote(c, newDir(t, c))
	for name, call := range calls {
		results := func(s system) (lines []string) {
			s = s.tree(t, name)
			for _, p := range paths { // each call meets what those before it left
				lines = append(lines, fmt.Sprintf("%.20q: %s", p, call(s, s.dir+"/"+p)))
			}
			return append(lines, s.state()...)
		}
		if name == "remove" || name == "from" || strings.HasSuffix(name, " to") { // these would leave little
			results = func(s system) (lines []string) {
				for i, p := range paths {
					s := s.tree(t, fmt.Sprint(name, i))
					lines = append(lines, fmt.Sprintf("%.20q: %s", p, call(s, s.dir+"/"+p)))
					lines = append(lines, s.state()...)
				}
				return lines
			}
		}
		compare(t, name, results(there), results(here))
	}
}

func TestFilesAsInPackageOS(t *testing.T) {
	use := func(s system, name string, flag int) (lines []string) {
		f, err := s.open(filepath.Join(s.dir, name), flag, 0)
		check(t, err)
		note := func(value any, err error) { lines = append(lines, outcome(value, err)) }
		read := func(size int, read func([]byte) (int, error)) {
			p := make([]byte, size)
			n, err := read(p)
			note(fmt.Sprintf("%q", p[:n]), err)
		}
		for range 2 { // the second time it is closed
			read(4, f.Read)
			note(f.Write([]byte("ab")))
			if name == "file" {
				note(f.Write(nil))
				note(f.Seek(0, io.SeekCurrent))
				note(f.Seek(-1, io.SeekStart))
				note(f.Seek(-3, io.SeekEnd))
				read(8, f.Read)
				read(8, f.Read)
				note(errOf(f.WriteAt([]byte("far"), 20)) == nil, nil)
				note(errOf(f.WriteAt([]byte("x"), -1)) == nil, nil)
				note(errOf(f.ReadAt(make([]byte, 1), -1)) == nil, nil)
				read(30, func(p []byte) (int, error) { return f.ReadAt(p, 1) })
				note(errOf(f.ReadDir(1)) == nil, nil)
			} else if len(lines) == 2 {
				note(f.ReadDir(5))
				note(f.ReadDir(5))
				note(f.ReadDir(0))
				note(f.Seek(0, io.SeekStart))
				note(f.ReadDir(-1))
			}
			note(nil, f.Truncate(-1))
			note(nil, f.Truncate(7))
			note(nil, f.Sync())
			note(f.Stat())
			note(nil, f.Close())
		}
		return lines
	}
	c := connect(t, shared)
	here, there := local(t.TempDir()), remote(c, newDir(t, c))
	for i, flag := range []int{os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR | os.O_APPEND, os.O_RDONLY | os.O_APPEND, os.O_RDWR | os.O_TRUNC | os.O_SYNC} {
		here, there := here.tree(t, fmt.Sprint(i)), there.tree(t, fmt.Sprint(i))
		compare(t, fmt.Sprintf("flags %#x", flag), use(there, "file", flag), use(here, "file", flag))
		if flag == os.O_RDONLY {
			compare(t, "directory", use(there, "dir", flag), use(here, "dir", flag))
		}
	}
}
