package hashtree

import (
	"cmp"
	"context"
	"slices"
)

// The kinds of differences.
const (
	Added      = "added"      // only the second tree has the name
	Removed    = "removed"    // only the first has it
	Modified   = "modified"   // the bytes of a file, or the target of a symbolic link, differ
	Replaced   = "replaced"   // the types differ
	Attributes = "attributes" // Rules.Alike tells them apart
)

// A Difference is a name at which, or below which, two trees differ.
type Difference struct {
	Kind  string       // empty: two directories differ only below, or the two could not be compared
	A, B  *Entry       // nil: that tree lacks the name
	Below []Difference // for two directories, the differences inside, sorted by name
	Err   error        // why the two could not be compared
}

// Last returns B, or A if only the first tree has the name.
func (d *Difference) Last() *Entry { return cmp.Or(d.B, d.A) }

// Walk calls do for each difference, and then for those below it.
func Walk(dir Path, all []Difference, do func(dir Path, d *Difference)) {
	for i := range all {
		do(dir, &all[i])
		Walk(dir.With(all[i].Last().Name), all[i].Below, do)
	}
}

// Rules say what counts in a comparison, besides names, types and hashes.
type Rules struct {
	// Unchanged, if set, decides whether two files of the same size are equal when a hash is missing. The comparison
	// then reads no files.
	Unchanged func(a, b *Entry) bool
	// Alike, unless it is nil, tells whether two entries have the same attributes. It may look at permissions and
	// mtimes, and with Owners at owners, groups and set-ID bits.
	Alike  func(a, b *Entry) bool
	Owners bool
}

// Compare compares the entry x of tree a with the entry y of tree b. They are the tops of the trees or entries
// directly below them, and one may be nil. The result has at most one Difference. Compare skips directories with
// equal recorded hashes, and does not read files whose sizes differ. It fails only if ctx ends.
func (r Rules) Compare(ctx context.Context, a, b *Tree, x, y *Entry) ([]Difference, error) {
	return (&differ{r, a, b}).compare(ctx, nil, []Difference{{A: x, B: y}})
}

type differ struct {
	Rules
	a, b *Tree
}

// compare compares pairs of entries in a directory, and returns the pairs that differ.
func (r *differ) compare(ctx context.Context, dir Path, all []Difference) ([]Difference, error) {
	var files [2][]*Entry
	var dirs []*Difference
	for i := range all {
		switch a, b := all[i].A, all[i].B; {
		case a.IsDir() && b.IsDir() && (!sameSum(a, b) || r.Alike != nil && !a.Attrs.Same(b.Attrs, r.Owners)):
			dirs = append(dirs, &all[i])
		case a.IsFile() && b.IsFile() && r.Unchanged == nil && !sameSum(a, b) && (a.Size == b.Size || a.Writers || b.Writers):
			files[0], files[1] = append(files[0], a), append(files[1], b)
		}
	}
	err := r.a.spare.For(ctx, 2+len(dirs), func(ctx context.Context, i int) error {
		if i < 2 {
			return [2]*Tree{r.a, r.b}[i].HashFiles(ctx, dir, files[i])
		}
		d := dirs[i-2]
		d.Below, d.Err = r.compareDirs(ctx, dir.With(d.A.Name), d)
		return nil
	})
	for i := range all {
		d := &all[i]
		if d.A != nil && d.B != nil {
			d.Err = cmp.Or(d.Err, d.A.Err, d.B.Err)
		}
		if d.Err == nil {
			d.Kind = r.kind(d.A, d.B)
		}
	}
	all = slices.DeleteFunc(all, func(d Difference) bool { return d.Kind == "" && d.Err == nil && len(d.Below) == 0 })
	found := slices.Clone(all)
	for i := range found { // copy the entries, so that the listings can be garbage collected
		found[i].A, found[i].B = clone(found[i].A), clone(found[i].B)
	}
	return found, err
}

func clone(e *Entry) *Entry {
	if e == nil {
		return nil
	}
	return new(*e)
}

func sameSum(a, b *Entry) bool { return a.Sum.Known() && a.Sum == b.Sum }

func (r *Rules) kind(a, b *Entry) string {
	switch {
	case a == nil:
		return Added
	case b == nil:
		return Removed
	case a.Kind() != b.Kind():
		return Replaced
	case !a.IsDir() && !sameSum(a, b) && (a.Sum.Known() && b.Sum.Known() || r.Unchanged == nil || a.Size != b.Size || !r.Unchanged(a, b)):
		return Modified
	case r.Alike != nil && !r.Alike(a, b):
		return Attributes
	}
	return ""
}

// compareDirs returns the differences between two directories. If their contents are equal, it also records their
// hashes.
func (r *differ) compareDirs(ctx context.Context, dir Path, of *Difference) ([]Difference, error) {
	var lists [2][]Entry
	trees := [2]*Tree{r.a, r.b}
	err := r.a.spare.For(ctx, 2, func(ctx context.Context, i int) (err error) {
		lists[i], err = trees[i].List(ctx, dir)
		return err
	})
	if err != nil {
		return nil, err
	}
	found, err := r.compare(ctx, dir, pairs(lists[0], lists[1]))
	if err != nil || r.Unchanged != nil || slices.ContainsFunc(found, func(d Difference) bool {
		return d.Kind != Attributes && !(d.A.IsDir() && d.B.IsDir() && sameSum(d.A, d.B))
	}) {
		return found, err
	}
	return found, r.a.spare.For(ctx, 2, func(ctx context.Context, i int) error {
		return trees[i].Seal(ctx, dir, [2]*Entry{of.A, of.B}[i], lists[i])
	})
}

// pairs merges two sorted lists.
func pairs(a, b []Entry) (all []Difference) {
	for len(a) > 0 || len(b) > 0 {
		switch {
		case len(b) == 0 || len(a) > 0 && a[0].Name < b[0].Name:
			all, a = append(all, Difference{A: &a[0]}), a[1:]
		case len(a) == 0 || b[0].Name < a[0].Name:
			all, b = append(all, Difference{B: &b[0]}), b[1:]
		default:
			all, a, b = append(all, Difference{A: &a[0], B: &b[0]}), a[1:], b[1:]
		}
	}
	return all
}
