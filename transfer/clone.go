package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"sync"

	"rfs"
	"rfs/client/resume"
	"rfs/internal/tree/access"
	"rfs/transfer/internal/plan"
)

// A Cloning implements `rfs clone` and `rfs snapshot restore`. It makes a file or tree of rfs equal to another one,
// as cp -a would, but the files share their data. It continues after a name fails. Call PlanClone or PlanRestore
// once, which changes nothing, then Run, and finally Close.
type Cloning struct {
	// FS is the client in which paths are resolved; all owners are then preserved. If it is nil, paths are local, and
	// the permissions of the process apply.
	FS *resume.FS
	// Scanned is called for each name that the plan looks at, and Skipped as in a Copier. They may be nil.
	Scanned func()
	Skipped func(path, why string)
	// After is the Cloning of the previous source into the same directory, or nil. It may already be closed. Setting
	// it preserves hard links between the sources, and keeps a file from replacing the clone of an earlier source.
	After *Cloning

	plan     *plan.Plan
	cluster  *access.Cluster // wraps FS
	restores bool
	tops     map[string]*plan.Step // the non-directory sources so far, keyed by the paths of their clones

	mu     sync.Mutex // guards failed, and the calls of the user's functions
	failed []Change
}

// A Change describes what a Cloning does to a name, or why that failed.
type Change struct {
	Path string
	// Action is "create", "replace", "attributes" or "remove". It is empty if the name has failed.
	Action string
	Mode   uint32 // st_mode
	Size   int64  // set for regular files only
	Err    error
}

func (c *Cloning) options() plan.Options {
	if c.FS != nil {
		c.cluster = &access.Cluster{Files: c.FS}
	}
	o := plan.Options{Compare: c.compare, Jobs: smallJobs, Report: c.report, Skipped: serial(c.Skipped)}
	o.Displaces = func(want, have *access.Facts) bool { return !have.IsDir() && (c.restores || !want.IsDir()) }
	o.Keep = plan.Keep{
		Owners: c.FS != nil || access.KeepsOwners(), Atime: !c.restores, // snapshots have no access times
		HardLinks: true, Specials: true, StripsACLs: true, StripsXattrs: true, Exact: true,
	}
	if c.Scanned != nil {
		o.Scanned = func() {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.Scanned()
		}
	}
	return o
}

// PlanClone plans a clone of the path from. If the destination is a directory, the clone goes into it, as with cp. If
// recursive is set, the source may be a directory, and a source that is a symbolic link is not followed.
func (c *Cloning) PlanClone(ctx context.Context, from, to string, recursive bool) error {
	c.plan, c.tops = plan.New(c.options()), map[string]*plan.Step{}
	top, passed, err := c.plan.Named(ctx, c.cluster, from, !recursive)
	if err != nil {
		return err
	} else if top.Want.IsDir() && !recursive {
		return fmt.Errorf("%w: give -r to clone it and everything below it", rfs.ErrIsDir)
	}
	if there, err := plan.Stat(ctx, c.cluster, to); err == nil && there.IsDir() {
		if _, name := plan.Split(from); name != ".." {
			to = strings.TrimSuffix(strings.TrimSuffix(to, "/."), "/") + "/" + name
		}
	} else if strings.HasSuffix(to, "/") && !top.Want.IsDir() {
		return fmt.Errorf("%s: %w", to, rfs.ErrNotDir)
	}
	dir, name := plan.Split(to)
	if err := c.aim(ctx, top, dir, name); err != nil {
		return err
	}
	if top.Have.Exists() && slices.Contains(passed, top.Have.ID) {
		return fmt.Errorf("it is the same file as %s: name another destination: %w", to, rfs.ErrInvalid)
	}
	if c.After != nil && c.After.tops != nil {
		c.plan.TakeLinks(c.After.plan, top)
		c.tops = c.After.tops
	}
	if other := c.tops[to]; other != nil && other.Pending() && other.Want.ID != top.Want.ID {
		return wouldReplace(other)
	} else if !top.Want.IsDir() {
		c.tops[to] = top
	}
	return c.plan.Add(ctx, top)
}

// PlanRestore plans to restore a path from a snapshot. from is the directory in the snapshot, and to is the live
// directory. names are the components of the path below both; if there are none, the whole directory is restored.
// Missing parent directories are recreated. Files with unchanged content are not replaced.
//
// If removes is nil, names that the snapshot lacks are kept. Otherwise they are removed, except in other accounts and
// mounts. removes is called for each directory that is newer than the snapshot, and can return false to protect it.
func (c *Cloning) PlanRestore(ctx context.Context, from, to string, names []string, removes func(dir string) (bool, error)) error {
	c.restores = true
	o := c.options()
	o.TrustsSnapshots = true // the destination is the live directory
	if o.Removes = removes != nil; o.Removes {
		o.MayEmpty = func(dir string) (bool, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			return removes(dir)
		}
	}
	c.plan = plan.New(o)
	top, _, err := c.plan.Named(ctx, c.cluster, from, true)
	if err == nil && len(names) > 0 {
		_, err = top.From.Lstat(ctx, path.Join(names...))
	}
	if err == nil {
		top.Way, err = names, c.aim(ctx, top, to, ".")
	}
	if err != nil {
		return err
	}
	return c.plan.Add(ctx, top)
}

func (c *Cloning) aim(ctx context.Context, top *plan.Step, dir, name string) error {
	to, err := c.plan.Open(ctx, c.cluster, dir)
	if err != nil {
		return fmt.Errorf("%s: %w", dir, plan.Plain(err))
	}
	return top.Onto(ctx, to, name)
}

// compare returns the action for a name that exists on both sides. A clone replaces every file, and a restore only
// those whose content differs.
func (c *Cloning) compare(ctx context.Context, s *plan.Step) (action string, _ error) {
	switch want, have := &s.Want, &s.Have; {
	case !want.IsDir() && !c.restores:
		return plan.Replace, nil
	case plan.IsSameInode(want, have) && want.Ctime == have.Ctime && want.Mtime == have.Mtime && want.Size == have.Size:
		return "", nil
	case !want.IsDir() && (want.Mtime != have.Mtime || s.IsOtherwiseLinked() || !s.SameContent(ctx)):
		return plan.Replace, nil
	}
	return c.plan.CompareAttrs(ctx, s)
}

// Close releases both trees.
func (c *Cloning) Close() {
	if c.plan != nil {
		c.plan.Close()
	}
}

// Run carries out the plan, using the Jobs, Planned and Moved fields of copier. It returns an error only if ctx ends.
// Changes lists the names that have failed.
func (c *Cloning) Run(ctx context.Context, copier *Copier) error {
	if c.plan == nil {
		return ctx.Err()
	}
	c.plan.Copy(ctx, copier.planning(func(ctx context.Context, files []*plan.Step) {
		_ = copier.runJobs(ctx, jobsFor(files, func(ctx context.Context, s *plan.Step) error { // a job fails only if ctx ends
			c.plan.Done(ctx, s, c.clone(ctx, s, copier))
			copier.moved(1, 0)
			return nil
		}), bySize)
	}))
	c.plan.Finish(ctx)
	return ctx.Err()
}

func (c *Cloning) report(s *plan.Step) {
	if s.Err != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.failed = append(c.failed, Change{Path: s.To.Show(s.Dst()), Mode: s.Mode(), Err: plan.Plain(s.Err)})
	}
}

// Changes returns the plan's changes, with the failed ones at the end. kept is the number of names that stay although
// the source lacks them; a directory counts as one.
func (c *Cloning) Changes() (all []Change, kept int) {
	if c.plan == nil {
		return nil, 0
	}
	steps := plan.Select(c.plan.Steps, func(s *plan.Step) bool { return s.Action != "" && !(s.Action == plan.Remove && s.Stays) })
	for i, s := range steps {
		x := Change{Path: s.To.Show(s.Dst()), Action: s.Action, Mode: s.Mode()}
		if s.Carries() {
			x.Size = s.Want.Size
		} else if s.Want.IsDir() && i > 0 && s.Old == steps[i-1] { // a directory in the place of a file is one change
			all, x.Action = all[:len(all)-1], plan.Replace
		}
		all = append(all, x)
	}
	slices.SortStableFunc(c.failed, func(a, b Change) int { return cmp.Compare(a.Path, b.Path) })
	return append(all, c.failed...), len(c.plan.Kept)
}

func (c *Cloning) clone(ctx context.Context, s *plan.Step, copier *Copier) error {
	files := fileCopier{Copier: copier, plan: c.plan, moves: cloned, syncs: syncReplacing}
	err := files.copyOne(ctx, s, nil).err
	if s.Action == plan.Replace && isOverQuota(err) {
		return errors.New("the quota has no room for it beside the file that it replaces: remove that first")
	}
	return err
}
