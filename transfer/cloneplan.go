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

	volumes
	source, target string   // the paths of the top in the two volumes
	shown          string   // the path of the volume to, for people
	passed         []fileID // the source, and the symbolic links that lead to it
	into           fileID   // the directory that gets a clone
	restores       bool
	removes        func(dir string) (bool, error) // nil: newer names stay
	steps          []step                         // directories come before their names, unless they are removed
	linked         map[fileID]int                 // the steps of the first names of files that have several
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
	want, have facts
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
	if want.isDir() && !recursive {
		return fmt.Errorf("%w: give -r to clone it and everything below it", rfs.ErrIsDir)
	}
	if dir, name = splitPath(to); strings.HasSuffix(to, "/") && !want.isDir() && !c.isDir(ctx, to) {
		return fmt.Errorf("%s: %w", to, rfs.ErrNotDir)
	}
	have, err := c.openTarget(ctx, dir, name)
	if err != nil {
		return err
	}
	if have.exists() && slices.Contains(c.passed, have.id) {
		return fmt.Errorf("it is the same file as %s: name another destination: %w", to, rfs.ErrInvalid)
	}
	if into, err := c.to.lstat(ctx, "."); err == nil {
		c.into = into.id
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
		_, err = c.from.lstat(ctx, path.Join(names...))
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
	for _, v := range []volume{c.from, c.to} {
		if v != nil {
			v.close()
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
func (c *Cloning) openSource(ctx context.Context, dir, name string, follow bool) (want facts, err error) {
	const maxLinks = 40
	c.owners = c.FS != nil || keepsOwners()
	for range maxLinks {
		if c.from, err = openVolume(ctx, c.FS, dir, true); err != nil {
			return want, err
		}
		c.source = name
		want, err = c.from.lstat(ctx, name)
		if c.passed = append(c.passed, want.id); err != nil || !follow || want.kind() != attr.TypeLink {
			return want, err
		}
		target, err := c.from.readlink(ctx, name)
		if err != nil {
			return want, err
		}
		if c.from.close(); !path.IsAbs(target) {
			target = dir + "/" + target
		}
		if dir, name = splitPath(target); name == ".." {
			dir, name = target, "."
		}
	}
	return want, fmt.Errorf("too many levels of symbolic links: %w", rfs.ErrInvalid)
}

func (c *Cloning) openTarget(ctx context.Context, dir, name string) (have facts, err error) {
	if c.to, err = openVolume(ctx, c.FS, dir, true); err != nil {
		return have, fmt.Errorf("%s: %w", dir, plainError(err))
	}
	c.shown, c.target, c.linked = dir, name, map[fileID]int{}
	if have, err = c.to.lstat(ctx, name); isMissing(err) {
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
func (c *Cloning) walk(ctx context.Context, p string, want, have facts, way []string) error {
	if c.Scanned != nil {
		c.Scanned()
	}
	if want.id == c.into {
		return fmt.Errorf("the destination is inside it: name another one: %w", rfs.ErrInvalid)
	}
	s := step{path: p, want: want, have: have}
	err := c.decide(ctx, &s, len(way) > 0)
	if err != nil || ctx.Err() != nil {
		c.fail(&s, err)
		return ctx.Err()
	}
	if s.action != "" || want.isDir() || want.nlink > 1 && s.same == 0 {
		c.steps = append(c.steps, s)
	}
	if want.nlink > 1 && s.same == 0 && !want.isDir() {
		c.linked[want.id] = len(c.steps)
	}
	if !want.isDir() {
		return nil
	}
	wanted, had, err := c.children(ctx, &s, way)
	removes := c.removes != nil
	if err == nil && removes && have.isDir() && !isSameInode(&want, &have) {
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
func (c *Cloning) children(ctx context.Context, s *step, way []string) (wanted, had map[string]facts, err error) {
	list := func(v volume, dir string) (map[string]facts, error) {
		if len(way) == 0 {
			return v.list(ctx, dir)
		}
		f, err := v.lstat(ctx, path.Join(dir, way[0]))
		if isMissing(err) {
			return nil, nil
		}
		return map[string]facts{way[0]: f}, err
	}
	if wanted, err = list(c.from, c.src(s.path)); err == nil && s.have.isDir() {
		had, err = list(c.to, c.dst(s.path))
	}
	return wanted, had, err
}

// planRemoval plans to remove a name with all below it, and reports whether all can go.
func (c *Cloning) planRemoval(ctx context.Context, p string, have facts) (all bool) {
	s := step{path: p, action: actRemove, have: have}
	if all = true; have.isDir() {
		var had map[string]facts
		removes, err := c.removes(c.show(p))
		if err == nil && removes {
			had, err = c.to.list(ctx, c.dst(p))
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
func isSameInode(want, have *facts) bool {
	_, ino := attr.SnapshotOf(rfs.InodeID(want.id.ino))
	return fileID{want.id.dev, uint64(ino)} == have.id
}

// decide sets the action of a step. A directory on the way stays as it is.
func (c *Cloning) decide(ctx context.Context, s *step, onTheWay bool) (err error) {
	want, have := &s.want, &s.have
	if !want.isDir() {
		s.same = c.linked[want.id]
	}
	switch {
	case !have.exists():
		s.action = actCreate
	case have.isDir() && !want.isDir():
		if c.removes == nil || !c.planRemoval(ctx, s.path, *have) {
			return errors.New("a directory has the name of this file: move it away")
		}
		s.action, s.have = actCreate, facts{}
	case want.isDir() && !have.isDir() && !c.restores:
		return errors.New("a file has the name of this directory: move it away")
	case want.kind() != have.kind(), !want.isDir() && !c.restores:
		s.action = actReplace
	case s.same > 0:
		if first := &c.steps[s.same-1]; first.action == actReplace || first.have.id != have.id {
			s.action = actReplace
		}
	case onTheWay:
		s.onTheWay = true
	case !isSameInode(want, have) || want.ctime != have.ctime || want.mtime != have.mtime || want.size != have.size:
		s.action, err = c.compare(ctx, s)
	}
	return err
}

// compare returns the action for two files of one type.
func (c *Cloning) compare(ctx context.Context, s *step) (action string, err error) {
	want, have := &s.want, &s.have
	if !want.isDir() {
		// The attributes of another file with more names are not changed in place.
		if want.size != have.size || want.mtime != have.mtime || want.rdev != have.rdev || have.nlink > want.nlink && !isSameInode(want, have) || !c.sameContent(ctx, s) {
			return actReplace, nil
		}
	}
	changes, err := c.xattrChanges(ctx, c.src(s.path), c.dst(s.path), want)
	if len(changes) > 0 || want.mode != have.mode || want.gid != have.gid || want.uid != have.uid && c.owners {
		return actAttributes, err
	}
	return "", err
}

// sameContent compares the bytes of two files with the same size and mtime. A file that cannot be read differs.
func (c *Cloning) sameContent(ctx context.Context, s *step) bool {
	if s.want.kind() == attr.TypeLink {
		a, err1 := c.from.readlink(ctx, c.src(s.path))
		b, err2 := c.to.readlink(ctx, c.dst(s.path))
		return a == b && err1 == nil && err2 == nil
	} else if s.want.kind() != attr.TypeFile {
		return true
	}
	in, err := c.from.open(ctx, c.src(s.path))
	if err != nil {
		return false
	}
	defer in.Close(ctx)
	out, err := c.to.open(ctx, c.dst(s.path))
	if err != nil {
		return false
	}
	defer out.Close(ctx)
	a, b := make([]byte, min(s.want.size, chunk)), make([]byte, min(s.want.size, chunk))
	for off := int64(0); off < s.want.size; off += chunk {
		if s.want.sparse && s.have.sparse {
			if off = min(nextData(ctx, in, off, s.want.size), nextData(ctx, out, off, s.want.size)); off >= s.want.size {
				break
			}
		}
		size := int(min(s.want.size-off, chunk))
		n, _ := in.ReadAt(ctx, a[:size], off)
		m, _ := out.ReadAt(ctx, b[:size], off)
		if n < size || m < size || !bytes.Equal(a[:n], b[:m]) || ctx.Err() != nil {
			return false
		}
	}
	return true
}

// nextData returns an offset from off on, before which a file has only a hole.
func nextData(ctx context.Context, f openFile, off, size int64) int64 {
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
			all = append(all, Change{Path: c.show(s.path), Action: s.action, Mode: cmp.Or(s.want.mode, s.have.mode), Size: s.bytes()})
		}
	}
	slices.SortStableFunc(c.failed, func(a, b Change) int { return cmp.Compare(a.Path, b.Path) })
	return append(all, c.failed...), c.kept
}

// bytes returns the size of the file that the step clones.
func (s *step) bytes() int64 {
	if s.want.kind() != attr.TypeFile || s.same > 0 || s.action == actAttributes {
		return 0
	}
	return s.want.size
}
