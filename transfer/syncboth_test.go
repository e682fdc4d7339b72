package transfer

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"rfs/internal/base/testseed"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/reconcile"
)

func TestBothWays(t *testing.T) {
	t.Chdir(memoryDir(t))
	both := Syncing{BothWays: true}
	step := func(change, want string) {
		t.Helper()
		sh(t, change)
		expectSync(t, both, "a", "b", want)
		sh(t, "diff -r --no-dereference -x '.rfs-sync*' a b")
		expectSync(t, both, "b", "a", "")
	}
	sh(t, "mkdir -p a/d; echo 1 > a/d/f; echo 2 > a/n.txt")
	expectSync(t, Syncing{BothWays: true, DryRun: true}, "a", "b", "create b, create b/d, create b/d/f, create b/n.txt")
	step("test ! -e b; test ! -e a/.rfs-sync", "create b, create b/d, create b/d/f, create b/n.txt")
	step("echo 3 > a/n.txt; ln -s x b/l; chmod 600 b/d/f", "attributes a/d/f, create a/l, replace b/n.txt")
	step("echo same > a/s; echo same > b/s", "")
	step("echo old > a/n.txt; touch -d yesterday a/n.txt; echo new > b/n.txt", "conflict a/n.txt a/n.conflict-*.txt, create a/n.txt, create b/n.conflict-*.txt")
	step("rm a/n.conflict*; rm -r a/d; echo 4 > b/d/g", "create a/d, create a/d/g, remove b/d/f, remove b/n.conflict-*.txt")
	step("rm b/s; echo changed > a/s", "create b/s")
	step("mv b/d b/e", "create a/e, move a/d/g a/e/g, remove a/d")
	step("rm -r a/e; echo 5 > a/e; echo 6 > b/e/h", "conflict a/e a/e.conflict-*, create a/e, create a/e/h, create b/e.conflict-*, remove b/e/g")

	// An excluded name does not count as removed later.
	sh(t, "echo 7 > a/x.o; rm b/l")
	expectSync(t, Syncing{BothWays: true, Exclude: excluding(t, "*.o", "l")}, "a", "b", "")
	step("true", "create b/x.o, remove a/l")

	// A file that is changed while it is to be replaced stays.
	sh(t, "echo 8 > a/s")
	late := both
	late.Copier.Planned = func(int, int64) { sh(t, "echo late > b/s; touch -d tomorrow b/s") }
	expectSync(t, late, "a", "b", "failed b/s: it was changed meanwhile: sync again")
	step("true", "conflict a/s a/s.conflict-*, create a/s, create b/s.conflict-*")

	// A backup of a side gets what it has missed, and takes nothing away.
	sh(t, "cp -a b backup")
	step("echo 9 > b/new; rm b/x.o", "create a/new, remove a/x.o")
	step("rm -r b; mv backup b", "create b/new, remove b/x.o")
}

func TestBothWaysEmptiesNoSide(t *testing.T) {
	t.Chdir(memoryDir(t))
	both, forced := Syncing{BothWays: true}, Syncing{BothWays: true, Force: true}
	sh(t, "mkdir a; echo 1 > a/f")
	expectSync(t, both, "a", "b", "create b, create b/f")
	for _, change := range []string{"rm -r b", "mkdir b"} {
		sh(t, change)
		expectSync(t, both, "a", "b", "b was synced with a before, and has no .rfs-sync now: *")
	}
	expectSync(t, forced, "a", "b", "create b/f")
	sh(t, "rm b/f")
	expectSync(t, both, "a", "b", "b has been emptied: *, too. To get them back instead, *")
	sh(t, "echo >> b/.rfs-sync")
	expectSync(t, forced, "a", "b", "b/.rfs-sync: it is damaged: *, *")
	sh(t, "rm b/.rfs-sync")
	expectSync(t, forced, "a", "b", "create b/f")
}

func TestBothWaysAsRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("it takes root")
	}
	t.Chdir(memoryDir(t))
	sh(t, "mkdir -p a/in b; chown 1234 a")
	if err := unix.Mount("tmp", "a/in", "tmpfs", 0, ""); err != nil {
		t.Skip("no mount:", err)
	}
	unmount := sync.OnceFunc(func() { ok(t, unix.Unmount("a/in", unix.MNT_DETACH)) })
	defer unmount()
	both := Syncing{BothWays: true}
	sh(t, "echo 1 > a/in/f")
	expectSync(t, both, "a", "b", "create b/in, create b/in/f")
	sh(t, "test $(stat -c %u a/.rfs-sync* | uniq) = 1234; echo 2 > b/in/g")
	unmount()
	for range 2 {
		expectSync(t, both, "a", "b", "failed a/in: it was a mount point: *")
		sh(t, "rmdir a/in 2> /dev/null || test ! -e a/in")
	}
	expectSync(t, Syncing{BothWays: true, Force: true}, "a", "b", "create a/in, create a/in/g, remove b/in/f")
}

// sites is users who change three trees, and sync any two of them.
type sites struct {
	*testing.T
	*rand.Rand
	dirs   [3]string
	needed map[string]bool // versions that no user has replaced or removed
	made   int
}

// contents returns the bytes, or the target, of each name below a path. Directories have a slash.
func contents(t *testing.T, top string) map[string]string {
	all := map[string]string{}
	err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		name := strings.TrimPrefix(path, top)
		switch {
		case err != nil || strings.HasPrefix(d.Name(), reconcile.File):
		case d.IsDir():
			all[name] = "/"
		case d.Type().IsRegular():
			all[name] = string(read(t, path))
		default:
			all[name], err = os.Readlink(path)
		}
		return err
	})
	if _, there := os.Lstat(top); there == nil {
		ok(t, err)
	}
	return all
}

// path returns one of few paths, so that users meet, or else one that a sync has made.
func (s *sites) path(top string) string {
	if names := slices.Sorted(maps.Keys(contents(s.T, top))); s.IntN(3) == 0 && len(names) > 1 {
		return top + names[1+s.IntN(len(names)-1)]
	}
	for range 1 + s.IntN(3) {
		if top += "/" + []string{"a", "b", "c.o"}[s.IntN(3)]; s.IntN(3) == 0 {
			break
		}
	}
	return top
}

// clear removes what has a path, and any file in the place of one of its directories.
func (s *sites) clear(path string) {
	for at := path; !slices.Contains(s.dirs[:], at); at = filepath.Dir(at) {
		if info, err := os.Lstat(at); err == nil && (at == path || !info.IsDir()) {
			for _, version := range contents(s.T, at) {
				delete(s.needed, version)
			}
			ok(s.T, os.RemoveAll(at))
		}
	}
}

func (s *sites) change() {
	top := s.dirs[s.IntN(3)]
	path, other := s.path(top), s.path(top)
	info, missing := os.Lstat(path)
	switch kind := s.IntN(10); {
	case kind < 2:
		s.clear(path)
	case kind == 2 && missing == nil && info.Mode().Type() != fs.ModeSymlink:
		ok(s.T, os.Chmod(path, 0o700|fs.FileMode(s.IntN(64))))
	case kind < 5 && missing == nil && !strings.HasPrefix(other+"/", path+"/") && !strings.HasPrefix(path, other+"/"):
		s.clear(other)
		ok(s.T, errors.Join(os.MkdirAll(filepath.Dir(other), 0o755), os.Rename(path, other)))
	default:
		s.clear(path)
		s.made++
		version := fmt.Sprintf("v%04d", s.made)
		s.needed[version] = true
		if ok(s.T, os.MkdirAll(filepath.Dir(path), 0o755)); kind == 9 {
			ok(s.T, os.Symlink(version, path))
		} else {
			ok(s.T, os.WriteFile(path, []byte(version), 0o644))
		}
	}
}

// sync syncs two sites, and ends at once after some steps, unless that is 0. It reports whether it has changed anything.
func (s *sites) sync(a, b int, steps int32, without ...string) bool {
	ctx, cancel := context.WithCancel(s.Context())
	defer cancel()
	var done atomic.Int32
	step := func() {
		if done.Add(1) == steps {
			cancel()
		}
	}
	run := Syncing{BothWays: true, Force: true, Exclude: excluding(s.T, without...), Scanned: func(hashtree.Counts) { step() }, Changed: func(SyncChange) { step() }}
	run.Copier.Moved = func(int, int64) { step() }
	_, lines, err := trySync(ctx, run, s.dirs[a], s.dirs[b])
	if ctx.Err() == nil && (err != nil || len(without) == 0 && slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, "failed") })) {
		s.Fatalf("sync of %d and %d: %v, %q", a, b, err, lines)
	}
	if x, y := contents(s.T, s.dirs[a]), contents(s.T, s.dirs[b]); ctx.Err() == nil && len(without) == 0 && !maps.Equal(x, y) {
		s.Fatalf("after %q the sites have\n%q\n%q", lines, x, y)
	}
	return len(lines) > 0
}

func TestThreeSitesEndAlikeAndLoseNoVersion(t *testing.T) {
	first := testseed.Of(t)
	for seed := range uint64(testseed.Steps(4, 300)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			s, top := &sites{T: t, Rand: rand.New(rand.NewPCG(first, seed)), needed: map[string]bool{}}, memoryDir(t)
			for i := range s.dirs {
				s.dirs[i] = filepath.Join(top, fmt.Sprint(i))
				ok(t, os.Mkdir(s.dirs[i], 0o755))
			}
			for range 80 {
				switch pair := s.Perm(3); s.IntN(8) {
				case 0:
					s.sync(pair[0], pair[1], 0)
				case 1:
					s.sync(pair[0], pair[1], 1+s.Int32N(int32(20+3*len(s.needed))))
				case 2:
					s.sync(pair[0], pair[1], 0, []string{"*.o", "b/", "/a/a"}[s.IntN(3)])
				default:
					s.change()
				}
			}
			// Each site hears of all others within three syncs, and of their conflicts within three more.
			ring, last := s.Perm(3), 0
			for i := 0; i < last+3; i++ {
				if s.sync(ring[i%3], ring[(i+1)%3], 0) {
					last = i + 1
				}
				if last > 6 {
					t.Fatal("the sites do not come to rest")
				}
			}
			for _, version := range contents(t, s.dirs[0]) {
				delete(s.needed, version)
			}
			if len(s.needed) > 0 {
				t.Fatalf("%v are lost", s.needed)
			}
		})
	}
}
