package hashtree

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"rfs/internal/tree/access"
	"rfs/internal/tree/merkle"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// contents maps paths to the bytes of files. "/" stands for a directory, and "-> target" for a symbolic link.
type contents map[string]string

// open makes the files in a local directory, and returns its tree.
func (c contents) open(t *testing.T, o Options) *Tree {
	t.Helper()
	top := t.TempDir()
	for name, text := range c {
		path := filepath.Join(top, name)
		check(t, os.MkdirAll(filepath.Dir(path), 0o755))
		switch target, isLink := strings.CutPrefix(text, "-> "); {
		case isLink:
			check(t, os.Symlink(target, path))
		case text == "/":
			check(t, os.MkdirAll(path, 0o755))
		default:
			check(t, os.WriteFile(path, []byte(text), 0o644))
		}
	}
	o.Jobs = 3
	tree, err := Open(t.Context(), access.Location{Path: top}, o)
	check(t, err)
	t.Cleanup(tree.Close)
	return tree
}

func TestHashIsThatOfTheDefinition(t *testing.T) {
	const want = "baa17d2e1310a7bbdb12ef552ca958742ac00d6434fb9f62d051e5abec85e8c4" // see the doc of package merkle
	skip := func(at Path, isDir bool) bool { return isDir && at.String() == "d/skipped" }
	tree := contents{"d/skipped/x": "unread", "f": "abc", "l": "-> f"}.open(t, Options{Skip: skip})
	if sum, err := tree.Hash(t.Context()); err != nil || sum.String() != want {
		t.Errorf("the hash is %v, %v, want %s", sum, err, want)
	}
	if got := tree.Counts(); got != (Counts{Names: 4, Read: 3}) {
		t.Errorf("the work was %+v, want 4 names and 3 bytes", got)
	}
}

// expectDifferences compares two trees, and checks the kind of difference at each path.
func expectDifferences(t *testing.T, r Rules, a, b *Tree, want map[string]string) {
	t.Helper()
	all, err := r.Compare(t.Context(), a, b, &a.Top, &b.Top)
	check(t, err)
	got := map[string]string{}
	Walk(nil, all, func(dir Path, d *Difference) {
		if check(t, d.Err); d.Kind != "" {
			got[dir.With(d.Last().Name).String()] = d.Kind
		}
	})
	if !maps.Equal(got, want) {
		t.Errorf("the differences are %v, want %v", got, want)
	}
}

func TestCompareFindsEachKindOfDifference(t *testing.T) {
	a := contents{"same/f": "1", "d/bytes": "1", "size": "1", "link": "-> a", "type": "/", "mode": "", "old/f": "1"}
	b := contents{"same/f": "1", "d/bytes": "2", "size": "11", "link": "-> b", "type": "", "mode": "", "new": "1"}
	first, second := a.open(t, Options{}), b.open(t, Options{})
	check(t, os.Chmod(filepath.Join(second.Path, "mode"), 0o700))
	expectDifferences(t, Rules{Alike: func(a, b *Entry) bool { return a.Mode == b.Mode }}, first, second, map[string]string{
		"d/bytes": Modified, "size": Modified, "link": Modified,
		"type": Replaced, "mode": Attributes, "old": Removed, "new": Added,
	})
	if read := second.Counts().Read; read != 2 {
		t.Errorf("%d bytes were read, want only the 2 of the files whose sizes are equal", read)
	}
}

func TestCompareWithAQuickCheckReadsNothing(t *testing.T) {
	a := contents{"trusted": "1", "touched": "1", "size": "1"}.open(t, Options{})
	b := contents{"trusted": "2", "touched": "1", "size": "11"}.open(t, Options{})
	quick := Rules{Unchanged: func(a, _ *Entry) bool { return a.Name != "touched" }}
	expectDifferences(t, quick, a, b, map[string]string{"touched": Modified, "size": Modified})
	if read := a.Counts().Read + b.Counts().Read; read != 0 {
		t.Errorf("%d bytes were read", read)
	}
}

func TestCompareListsNoDirectoriesWithEqualHashes(t *testing.T) {
	files := contents{"d/f": "1"}
	a, b := files.open(t, Options{}), files.open(t, Options{})
	expectDifferences(t, Rules{}, a, b, nil)
	before := a.Counts()
	expectDifferences(t, Rules{}, a, b, nil)
	if after := a.Counts(); after != before {
		t.Errorf("the second comparison took the work from %+v to %+v", before, after)
	}
	expectDifferences(t, Rules{}, a, Empty(b.Location), map[string]string{"d": Removed})
}

// A file that is replaced after the listing gets an error with its path. The other files still get their hashes.
func TestFilesChangeAfterTheListing(t *testing.T) {
	tree := contents{"gone": "1", "link": "1", "pipe": "1", "stays": "1"}.open(t, Options{})
	all, err := tree.List(t.Context(), nil)
	check(t, err)
	t.Chdir(tree.Path)
	check(t, errors.Join(os.Remove("gone"), os.Remove("link"), os.Remove("pipe")))
	check(t, errors.Join(os.Symlink("stays", "link"), syscall.Mkfifo("pipe", 0o600)))

	check(t, tree.HashFiles(t.Context(), nil, Pointers(all)))
	for i, want := range []error{fs.ErrNotExist, syscall.ELOOP, merkle.ErrChanged} {
		e := all[i]
		if e.Sum.Known() || !errors.Is(e.Err, want) || !strings.Contains(e.Err.Error(), tree.Path+"/"+e.Name) {
			t.Errorf("%s: hash %v, error %v, want %v with the path", e.Name, e.Sum, e.Err, want)
		}
	}
	stays := &all[3]
	if stays.Err != nil || stays.Sum != merkle.Leaf([]byte("1")) {
		t.Errorf("the unchanged file: hash %v, error %v", stays.Sum, stays.Err)
	}
	if sum, _ := SumOf(all); sum.Known() {
		t.Error("the directory has a hash although some of its files have none")
	}

	check(t, os.Truncate("stays", 2))
	if _, err := tree.Leaves(t.Context(), nil, stays); !errors.Is(err, merkle.ErrChanged) {
		t.Errorf("the leaves of a file that has grown: %v, want %v", err, merkle.ErrChanged)
	}
}

func TestADeviceIsNoTree(t *testing.T) {
	if _, err := Open(t.Context(), access.Location{Path: os.DevNull}, Options{Jobs: 1}); err == nil {
		t.Error("a device was opened as a tree")
	}
}
