package transfer

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
	"sync"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// A Cloning makes a file or a tree of rfs equal to another one, with files that share their bytes: `rfs clone` and `rfs snapshot restore`.
//
//	plan   walk both trees side by side, and change nothing
//	run    remove names and make directories; clone files --> .rfs-part-XXXX --rename--> name; hard links; the attributes of directories
//
// The result is what cp -a makes. A name that fails does not keep the others from their changes. A Cloning has one plan, and must be closed.
type Cloning struct {
	// FS has the paths, and all owners are kept. If it is nil, paths are local, and the permissions of the process count.
	FS *resume.FS
	// Scanned is called for each name that the plan looks at. It may be nil.
	Scanned func()

	access.Pair
	source, target string          // the paths of the top in the two volumes
	shown          string          // the path of the volume to, for people
	passed         []access.FileID // the source, and the symbolic links that lead to it
	into           access.FileID   // the directory that gets a clone
	restores       bool
	removes        func(dir string) (bool, error) // nil: newer names stay
	steps          []step                         // directories come before their names, unless they are removed
	linked         map[access.FileID]int          // the steps of the first names of files that have several
	kept           int

	mu     sync.Mutex // guards failed
	failed []Change
}

// A Change is what a Cloning does to a name, or why it cannot.
type Change struct {
	Path string
	// Action is "create", "replace", "attributes" or "remove". It is empty if the name has failed.
	Action string
	Mode   uint32 // st_mode
	Size   int64  // of a regular file
	Err    error
}

const actCreate, actReplace, actAttributes, actRemove = "create", "replace", "attributes", "remove"

// A step is a name that changes, a directory, or the first name of a file that has several.
type step struct {
	path       string // from the top
	action     string // empty: none
	want, have access.Facts
	same       int  // 1 + the step of an earlier name of the same file
	onTheWay   bool // a directory above the name that is restored
	failed     bool
}

// PlanClone plans a clone of from. If to is a directory, the clone goes into it, as with cp. Only a recursive clone takes a directory, and leaves
// a symbolic link at the end of from as it is.
func (c *Cloning) PlanClone(ctx context.Context, from, to string, recursive bool) (err error) {
	dir, name := splitPath(from)
	if c.isDir(ctx, to) {
		to = strings.TrimSuffix(to, "/") + "/" + strings.TrimSuffix(name, "..")
	}
	if strings.HasSuffix(from, "/") || name == ".." {
		dir, name = from, "."
	}
	want, err := c.openSource(ctx, dir, name, !recursive)
	if err != nil {
		return err
	}
	if want.IsDir() && !recursive {
		return fmt.Errorf("%w: give -r to clone it and everything below it", rfs.ErrIsDir)
	}
	if dir, name = splitPath(to); strings.HasSuffix(to, "/") && !want.IsDir() && !c.isDir(ctx, to) {
		return fmt.Errorf("%s: %w", to, rfs.ErrNotDir)
	}
	have, err := c.openTarget(ctx, dir, name)
	if err != nil {
		return err
	}
	if have.Exists() && slices.Contains(c.passed, have.ID) {
		return fmt.Errorf("it is the same file as %s: name another destination: %w", to, rfs.ErrInvalid)
	}
	if into, err := c.Dst.Lstat(ctx, "."); err == nil {
		c.into = into.ID
	}
	return c.walk(ctx, ".", want, have, nil)
}

// PlanRestore plans to make a name below the directory to as it is below the directory from, which is in a snapshot. Without names that is the directory
// itself. Directories on the way come back if they are missing. Files stay that have their old bytes.
//
// Names that from lacks stay if removes is nil. Else they go, except in the directories for which it returns false. It is asked about those that are new.
func (c *Cloning) PlanRestore(ctx context.Context, from, to string, names []string, removes func(dir string) (bool, error)) error {
	c.restores, c.removes = true, removes
	want, err := c.openSource(ctx, from, ".", false)
	if err == nil && len(names) > 0 {
		_, err = c.Src.Lstat(ctx, path.Join(names...))
	}
	if err != nil {
		return err
	}
	have, err := c.openTarget(ctx, to, ".")
	if err != nil {
		return err
	}
	return c.walk(ctx, ".", want, have, names)
}

// Close ends the use of both trees.
func (c *Cloning) Close() {
	for _, v := range []access.Volume{c.Src, c.Dst} {
		if v != nil {
			v.Close()
		}
	}
}

// splitPath is path.Split for a path that may end with slashes. It cleans nothing, since ".." may follow a symbolic link.
func splitPath(p string) (dir, name string) {
	if dir, name = path.Split(strings.TrimRight(p, "/")); name == "" {
		return p, "."
	}
	return cmp.Or(dir, "."), name
}

func (c *Cloning) isDir(ctx context.Context, p string) bool {
	if c.FS == nil {
		return isLocalDir(p)
	}
	a, err := c.FS.Walk(ctx, p)
	return err == nil && a.IsDir()
}

// openSource opens the directory of the source. With follow, that is the directory to which symbolic links lead.
func (c *Cloning) openSource(ctx context.Context, dir, name string, follow bool) (want access.Facts, err error) {
	const maxLinks = 40
	c.Owners = c.FS != nil || access.KeepsOwners()
	for range maxLinks {
		if c.Src, err = access.OpenVolume(ctx, c.FS, dir, true); err != nil {
			return want, err
		}
		c.source = name
		want, err = c.Src.Lstat(ctx, name)
		if c.passed = append(c.passed, want.ID); err != nil || !follow || want.Kind() != attr.TypeLink {
			return want, err
		}
		target, err := c.Src.Readlink(ctx, name)
		if err != nil {
			return want, err
		}
		if c.Src.Close(); !path.IsAbs(target) {
			target = dir + "/" + target
		}
		if dir, name = splitPath(target); name == ".." {
			dir, name = target, "."
		}
	}
	return want, fmt.Errorf("too many levels of symbolic links: %w", rfs.ErrInvalid)
}

func (c *Cloning) openTarget(ctx context.Context, dir, name string) (have access.Facts, err error) {
	if c.Dst, err = access.OpenVolume(ctx, c.FS, dir, true); err != nil {
		return have, fmt.Errorf("%s: %w", dir, plainError(err))
	}
	c.shown, c.target, c.linked = dir, name, map[access.FileID]int{}
	if have, err = c.Dst.Lstat(ctx, name); access.IsMissing(err) {
		err = nil
	}
	return have, err
}

func (c *Cloning) src(p string) string { return path.Join(c.source, p) }
func (c *Cloning) dst(p string) string { return path.Join(c.target, p) }

// show returns the path of a name in the destination as the user would write it.
func (c *Cloning) show(p string) string {
	if p = c.dst(p); p == "." {
		return c.shown
	} else if c.shown == "." {
		return p
	}
	return strings.TrimSuffix(c.shown, "/") + "/" + p
}

// walk plans the changes at and below a name. With a way, only the name at its end counts. It returns an error if the plan cannot go on.
func (c *Cloning) walk(ctx context.Context, p string, want, have access.Facts, way []string) error {
	if c.Scanned != nil {
		c.Scanned()
	}
	if want.ID == c.into {
		return fmt.Errorf("the destination is inside it: name another one: %w", rfs.ErrInvalid)
	}
	s := step{path: p, want: want, have: have}
	err := c.decide(ctx, &s, len(way) > 0)
	if err != nil || ctx.Err() != nil {
		c.fail(&s, err)
		return ctx.Err()
	}
	if s.action != "" || want.IsDir() || want.Nlink > 1 && s.same == 0 {
		c.steps = append(c.steps, s)
	}
	if want.Nlink > 1 && s.same == 0 && !want.IsDir() {
		c.linked[want.ID] = len(c.steps)
	}
	if !want.IsDir() {
		return nil
	}
	wanted, had, err := c.children(ctx, &s, way)
	removes := c.removes != nil
	if err == nil && removes && have.IsDir() && !isSameInode(&want, &have) {
		removes, err = c.removes(c.show(p))
	}
	if err != nil {
		c.fail(&s, err)
		return ctx.Err()
	}
	for _, name := range slices.Sorted(maps.Keys(had)) {
		if _, was := wanted[name]; !was && !(removes && c.planRemoval(ctx, path.Join(p, name), had[name])) {
			c.kept++
		}
	}
	if outer := c.removes; !removes { // nor further down
		c.removes = nil
		defer func() { c.removes = outer }()
	}
	for _, name := range slices.Sorted(maps.Keys(wanted)) {
		if err := c.walk(ctx, path.Join(p, name), wanted[name], had[name], way[min(1, len(way)):]); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// children lists a directory on both sides. With a way, it returns only the next name of that.
func (c *Cloning) children(ctx context.Context, s *step, way []string) (wanted, had map[string]access.Facts, err error) {
	list := func(v access.Volume, dir string) (map[string]access.Facts, error) {
		if len(way) == 0 {
			return v.List(ctx, dir)
		}
		f, err := v.Lstat(ctx, path.Join(dir, way[0]))
		if access.IsMissing(err) {
			return nil, nil
		}
		return map[string]access.Facts{way[0]: f}, err
	}
	if wanted, err = list(c.Src, c.src(s.path)); err == nil && s.have.IsDir() {
		had, err = list(c.Dst, c.dst(s.path))
	}
	return wanted, had, err
}

// planRemoval plans to remove a name with all below it, and reports whether all can go.
func (c *Cloning) planRemoval(ctx context.Context, p string, have access.Facts) (all bool) {
	s := step{path: p, action: actRemove, have: have}
	if all = true; have.IsDir() {
		var had map[string]access.Facts
		removes, err := c.removes(c.show(p))
		if err == nil && removes {
			had, err = c.Dst.List(ctx, c.dst(p))
		}
		if c.fail(&s, err); err != nil || !removes {
			return false
		}
		for _, name := range slices.Sorted(maps.Keys(had)) {
			all = c.planRemoval(ctx, path.Join(p, name), had[name]) && all
		}
	}
	if all {
		c.steps = append(c.steps, s)
	}
	return all
}

// isSameInode reports whether a file of a snapshot is an earlier state of a present one.
func isSameInode(want, have *access.Facts) bool {
	_, ino := attr.SnapshotOf(rfs.InodeID(want.ID.Ino))
	return access.FileID{want.ID.Dev, uint64(ino)} == have.ID
}

// decide sets the action of a step. A directory on the way stays as it is.
func (c *Cloning) decide(ctx context.Context, s *step, onTheWay bool) (err error) {
	want, have := &s.want, &s.have
	if !want.IsDir() {
		s.same = c.linked[want.ID]
	}
	switch {
	case !have.Exists():
		s.action = actCreate
	case have.IsDir() && !want.IsDir():
		if c.removes == nil || !c.planRemoval(ctx, s.path, *have) {
			return errors.New("a directory has the name of this file: move it away")
		}
		s.action, s.have = actCreate, access.Facts{}
	case want.IsDir() && !have.IsDir() && !c.restores:
		return errors.New("a file has the name of this directory: move it away")
	case want.Kind() != have.Kind(), !want.IsDir() && !c.restores:
		s.action = actReplace
	case s.same > 0:
		if first := &c.steps[s.same-1]; first.action == actReplace || first.have.ID != have.ID {
			s.action = actReplace
		}
	case onTheWay:
		s.onTheWay = true
	case !isSameInode(want, have) || want.Ctime != have.Ctime || want.Mtime != have.Mtime || want.Size != have.Size:
		s.action, err = c.compare(ctx, s)
	}
	return err
}

// compare returns the action for two files of one type.
func (c *Cloning) compare(ctx context.Context, s *step) (action string, err error) {
	want, have := &s.want, &s.have
	if !want.IsDir() {
		// The attributes of another file with more names are not changed in place.
		if want.Size != have.Size || want.Mtime != have.Mtime || want.Rdev != have.Rdev || have.Nlink > want.Nlink && !isSameInode(want, have) || !c.sameContent(ctx, s) {
			return actReplace, nil
		}
	}
	changes, err := c.XattrChanges(ctx, c.src(s.path), c.dst(s.path), want)
	if len(changes) > 0 || want.Mode != have.Mode || want.GID != have.GID || want.UID != have.UID && c.Owners {
		return actAttributes, err
	}
	return "", err
}

// sameContent compares the bytes of two files with the same size and mtime. A file that cannot be read differs.
func (c *Cloning) sameContent(ctx context.Context, s *step) bool {
	if s.want.Kind() == attr.TypeLink {
		a, err1 := c.Src.Readlink(ctx, c.src(s.path))
		b, err2 := c.Dst.Readlink(ctx, c.dst(s.path))
		return a == b && err1 == nil && err2 == nil
	} else if s.want.Kind() != attr.TypeFile {
		return true
	}
	in, err := c.Src.Open(ctx, c.src(s.path))
	if err != nil {
		return false
	}
	defer in.Close(ctx)
	out, err := c.Dst.Open(ctx, c.dst(s.path))
	if err != nil {
		return false
	}
	defer out.Close(ctx)
	a, b := make([]byte, min(s.want.Size, chunk)), make([]byte, min(s.want.Size, chunk))
	for off := int64(0); off < s.want.Size; off += chunk {
		if s.want.Sparse && s.have.Sparse {
			if off = min(nextData(ctx, in, off, s.want.Size), nextData(ctx, out, off, s.want.Size)); off >= s.want.Size {
				break
			}
		}
		size := int(min(s.want.Size-off, chunk))
		n, _ := in.ReadAt(ctx, a[:size], off)
		m, _ := out.ReadAt(ctx, b[:size], off)
		if n < size || m < size || !bytes.Equal(a[:n], b[:m]) || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// nextData returns an offset from off on, before which a file has only a hole.
func nextData(ctx context.Context, f access.File, off, size int64) int64 {
	next, err := f.SeekData(ctx, off)
	if errors.Is(err, io.EOF) {
		return size
	} else if err != nil {
		return off
	}
	return next
}

// Changes returns the changes of the plan, without those that have failed, and then the failures. It also returns how many names stay
// that the source lacks; a directory counts as one.
func (c *Cloning) Changes() (all []Change, kept int) {
	for i := range c.steps {
		if s := &c.steps[i]; s.action != "" && !s.failed {
			all = append(all, Change{Path: c.show(s.path), Action: s.action, Mode: cmp.Or(s.want.Mode, s.have.Mode), Size: s.bytes()})
		}
	}
	slices.SortStableFunc(c.failed, func(a, b Change) int { return cmp.Compare(a.Path, b.Path) })
	return append(all, c.failed...), c.kept
}

// bytes returns the size of the file that the step clones.
func (s *step) bytes() int64 {
	if s.want.Kind() != attr.TypeFile || s.same > 0 || s.action == actAttributes {
		return 0
	}
	return s.want.Size
}
