package hashtree

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"rfs/raftmeta/attr"
)

// The kinds of differences.
const (
	Added    = "added"    // only the second tree has the name
	Removed  = "removed"  // only the first has it
	Modified = "modified" // the bytes of a file, or the target of a symbolic link, differ
	Replaced = "replaced" // the types differ
)

// A Difference is a name at which two trees differ. Nothing below it is named.
type Difference struct {
	Kind string
	Path string // from the tops; "." for these themselves
	Dir  bool   // it is a directory in the last tree that has it
}

// Diff returns the differences between two trees, in the order of their paths. It skips directories whose recorded hashes are equal, and reads no files
// whose sizes differ.
func Diff(ctx context.Context, a, b *Tree) ([]Difference, error) {
	d := &differ{trees: [2]*Tree{a, b}}
	_, err := d.compare(ctx, nil, []pair{{&a.top, &b.top}})
	slices.SortFunc(d.found, func(x, y Difference) int {
		return slices.Compare(strings.Split(x.Path, "/"), strings.Split(y.Path, "/"))
	})
	return d.found, err
}

type differ struct {
	trees [2]*Tree
	mu    sync.Mutex // guards found
	found []Difference
}

// A pair is the entries that two directories have under one name. One may be nil.
type pair [2]*entry

// compare notes the differences among pairs of a directory, and reports whether there are none. Then all have their hashes.
func (d *differ) compare(ctx context.Context, dir path, all []pair) (same bool, _ error) {
	var files [2][]*entry
	var dirs []pair
	for _, p := range all {
		switch a, b := p[0], p[1]; {
		case a == nil || b == nil || a.kind() != b.kind() || a.Sum.Known() && a.Sum == b.Sum:
		case a.kind() == attr.TypeDir:
			dirs = append(dirs, p)
		case a.size == b.size || a.writers || b.writers:
			files[0], files[1] = append(files[0], a), append(files[1], b)
		}
	}
	err := d.trees[0].each(ctx, 2+len(dirs), func(ctx context.Context, i int) error {
		if i < 2 {
			return d.trees[i].fill(ctx, dir, files[i])
		}
		return d.compareDirs(ctx, dir.with(dirs[i-2][0].Name), dirs[i-2])
	})
	if err != nil {
		return false, err
	}
	same = true
	for _, p := range all {
		switch a, b := p[0], p[1]; {
		case a == nil:
			d.note(Added, dir, b)
		case b == nil:
			d.note(Removed, dir, a)
		case a.kind() != b.kind():
			d.note(Replaced, dir, b)
		case a.Sum.Known() && a.Sum == b.Sum:
			continue
		case a.kind() != attr.TypeDir:
			d.note(Modified, dir, b)
		}
		same = false
	}
	return same, nil
}

func (d *differ) compareDirs(ctx context.Context, dir path, of pair) (err error) {
	var lists [2][]entry
	for i, t := range d.trees {
		if lists[i], err = t.entries(dir); err != nil {
			return err
		}
	}
	if same, err := d.compare(ctx, dir, pairs(lists[0], lists[1])); !same {
		return err
	}
	return cmp.Or(d.trees[0].sealDir(dir, of[0], lists[0]), d.trees[1].sealDir(dir, of[1], lists[1]))
}

// pairs merges two sorted lists.
func pairs(a, b []entry) (all []pair) {
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || len(a) > 0 && a[0].Name < b[0].Name:
			all, a = append(all, pair{&a[0], nil}), a[1:]
		case len(a) == 0 || b[0].Name < a[0].Name:
			all, b = append(all, pair{nil, &b[0]}), b[1:]
		default:
			all, a, b = append(all, pair{&a[0], &b[0]}), a[1:], b[1:]
		}
	}
	return all
}

func (d *differ) note(kind string, dir path, e *entry) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.found = append(d.found, Difference{kind, cmp.Or(strings.Join(dir.with(e.Name), "/"), "."), e.kind() == attr.TypeDir})
}
