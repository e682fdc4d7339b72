package reconcile

import (
	"bytes"
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"rfs/internal/tree/hashtree"
)

// A Conflict is a name that both sides have changed. One side must rename its version, and that rename is then synced
// like any change by a user.
type Conflict struct {
	Dir   hashtree.Path
	Side  int             // the side that renames: 0 or 1
	Entry *hashtree.Entry // the version on that side
	Aside string          // its new name
}

// Merge computes the tree that both sides should have, and stores it in both states, which must share a History. It
// leaves conflicting names undecided, and returns them.
func Merge(a, b *State) []Conflict {
	m := merger{own: [2]runs{a.own, b.own}}
	root := m.merge(nil, a.root, b.root, union(a.root.known, b.root.known, a.own, b.own))
	root.Entry, root.found = a.root.Entry, nil
	a.next, b.next = root, new(*root)
	b.next.Entry = b.root.Entry // the tops keep their own modes
	return m.conflicts
}

type merger struct {
	own       [2]runs
	conflicts []Conflict
}

// merge returns the merged node for a name. known is the union of the runs that the two sides know for it.
func (m *merger) merge(at hashtree.Path, a, b *node, known runs) *node {
	n := &node{known: known}
	for _, name := range namesOf(a, b) {
		if IsPart(name) {
			continue
		}
		x, y, known := a.kidOrAbsent(name), b.kidOrAbsent(name), known
		if x.known != a.known || y.known != b.known {
			known = union(x.known, y.known, m.own[0], m.own[1])
		}
		k := m.merge(at.With(name), x, y, known)
		if k.Name = name; k.Mode == undecided {
			m.conflict(at, [2]*node{a, b}, [2]*node{x, y})
		}
		if !k.saysNothing(n) {
			n.kids = append(n.kids, k)
		}
	}
	ofA, ofB := survivors(a, b, m.own[1]), survivors(b, a, m.own[0])
	// A change wins over the removal of its directory.
	needed := slices.ContainsFunc(n.kids, func(k *node) bool { return k.Mode != 0 })
	hasA, hasB := len(ofA) > 0 || needed && a.IsDir() && (len(ofB) == 0 || !b.IsDir()), len(ofB) > 0 || needed && b.IsDir() && (len(ofA) == 0 || !a.IsDir())
	switch {
	case hasA && hasB && !sameBytes(a, b):
		n.Mode = undecided
	case hasA && hasB: // if the modes differ, keep the permissions that both have
		n.Entry, n.found = a.Entry, slices.Compact(slices.Sorted(slices.Values(slices.Concat(ofA, ofB))))
		n.Mode &= b.Mode | ^uint32(0o777)
	case hasA:
		n.Entry, n.found = a.Entry, ofA
	case hasB:
		n.Entry, n.found = b.Entry, ofB
	}
	return n
}

// survivors returns those runs of a's version that the other side has not superseded. A run survives if the other
// side has the same version, or has never heard of the run.
func survivors(a, other *node, own runs) []run {
	dead := func(r run) bool { return !slices.Contains(other.found, r) && (other.known.has(r) || own.has(r)) }
	if !slices.ContainsFunc(a.found, dead) {
		return a.found
	}
	return slices.DeleteFunc(slices.Clone(a.found), dead)
}

// conflict decides which of two versions is renamed. A directory keeps the name; otherwise the newer version does.
// The choice and the new name are deterministic, so all sites agree.
func (m *merger) conflict(dir hashtree.Path, dirs, of [2]*node) {
	side := 0
	if of[0].IsDir() || !of[1].IsDir() && cmp.Or(cmp.Compare(of[0].Mtime, of[1].Mtime), bytes.Compare(of[0].Sum[:], of[1].Sum[:])) > 0 {
		side = 1
	}
	c := Conflict{Dir: dir, Side: side, Entry: &of[side].Entry}
	for try := 1; ; try++ {
		c.Aside = asideName(c.Entry, try)
		if here, there := dirs[side].kidOrAbsent(c.Aside), dirs[1-side].kidOrAbsent(c.Aside); here.Mode == 0 && (there.Mode == 0 || sameBytes(there, of[side])) {
			break
		}
	}
	m.conflicts = append(m.conflicts, c)
}

// asideName returns a name such as notes.conflict-1a2b3c4d.txt.
func asideName(e *hashtree.Entry, try int) string {
	const longest = 255
	mark, ext := fmt.Sprintf(".conflict-%x", e.Sum[:4]), path.Ext(e.Name)
	if try > 1 {
		mark += fmt.Sprint("-", try)
	}
	if ext == e.Name || len(ext) > 16 {
		ext = ""
	}
	stem := strings.TrimSuffix(e.Name, ext)
	if maxStem := longest - len(mark) - len(ext); len(stem) > maxStem {
		for maxStem > 0 && !utf8.RuneStart(stem[maxStem]) {
			maxStem--
		}
		stem = stem[:maxStem]
	}
	return stem + mark + ext
}
