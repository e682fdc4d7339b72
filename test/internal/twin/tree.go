package twin

import (
	"bytes"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

// A tree is all that lies in a directory, by path.
type tree map[string]entry

type entry struct {
	stat  unix.Stat_t
	attrs string // everything except the bytes that the two file systems must agree on
	bytes []byte
}

// readTree gives each entry the time of a step, because a tree can have thousands.
func (r *run) readTree(root string) (tree, error) {
	t, firstName := tree{}, map[uint64]string{}
	return t, filepath.WalkDir(root, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		r.watchdog.Reset(patience)
		name, _ := filepath.Rel(root, path) // it is below root
		e, err := readEntry(path)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if first, ok := firstName[e.stat.Ino]; ok {
			e.attrs += " linked with " + first
		} else {
			firstName[e.stat.Ino] = name
		}
		t[name] = e
		return nil
	})
}

// removeTree removes what it can of a tree, and gives each entry the time of a step.
func (r *run) removeTree(path string) {
	r.watchdog.Reset(patience)
	if os.Remove(path) == nil {
		return
	}
	below, _ := os.ReadDir(path)
	for _, e := range below {
		r.removeTree(filepath.Join(path, e.Name()))
	}
	os.Remove(path)
}

func readEntry(path string) (e entry, err error) {
	if err := unix.Lstat(path, &e.stat); err != nil {
		return e, err
	}
	if e.attrs, err = xattrs(path); err != nil {
		return e, err
	}
	e.attrs = describeStat(&e.stat) + " " + e.attrs
	switch e.stat.Mode & unix.S_IFMT {
	case unix.S_IFREG:
		e.bytes, err = os.ReadFile(path)
	case unix.S_IFLNK:
		var target string
		target, err = os.Readlink(path)
		e.bytes = []byte(target)
	}
	return e, err
}

func (e entry) equal(o entry) bool { return e.attrs == o.attrs && bytes.Equal(e.bytes, o.bytes) }

func (e entry) String() string {
	if e.attrs == "" {
		return "nothing"
	}
	return e.attrs + " " + describe(e.bytes)
}

// differences returns the paths at which two trees differ, in order.
func (t tree) differences(o tree) []string {
	all := maps.Clone(t)
	maps.Copy(all, o)
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(path string) bool { return t[path].equal(o[path]) })
}

// compare returns a Difference if the tree of a mount is not that of the twin.
func (t tree) compare(twin tree) error {
	paths := t.differences(twin)
	if len(paths) == 0 {
		return nil
	}
	return differs("tree", "%d paths differ; %s is\n\t%v\nand on the twin\n\t%v", len(paths), paths[0], t[paths[0]], twin[paths[0]])
}
