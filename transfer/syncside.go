package transfer

import (
	"cmp"
	"context"
	"io/fs"
	"slices"
	"strings"
	"sync"

	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/reconcile"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// A side is an open directory of a sync.
type side struct {
	*hashtree.Tree
	files     *plan.Dir
	within    hashtree.Path // the directory's name in To, for Exclude
	isSource  bool
	isNew     bool      // this run created the directory, and the plan must still report that
	skippedIn *sync.Map // the paths of the directories in which names were skipped
}

type sideKey struct {
	access.Location
	within string
}

func (x *side) show(name string) string {
	if name == "." {
		return x.String()
	}
	return x.Below(hashtree.Path{name}).String()
}

func newSide(at access.Location, within string, dir *plan.Dir) *side {
	dir.Prefix = strings.TrimSuffix(at.String(), at.Path)
	return &side{Tree: hashtree.Empty(at), files: dir, within: hashtree.Path{}.With(within), skippedIn: new(sync.Map)}
}

// open opens a directory, and keeps it open until the run ends.
func (r *syncRun) open(ctx context.Context, at access.Location, within string) (*side, error) {
	if x := r.sides[sideKey{at, within}]; x != nil {
		return x, nil
	}
	dir, err := plan.OpenDir(ctx, at, access.KeepsOwners())
	if err != nil {
		return nil, err
	}
	x := newSide(at, within, dir)
	x.Tree, err = hashtree.Open(ctx, at, hashtree.Options{
		Jobs: cap(r.dirs) + 1, Progress: r.Scanned, Pace: r.pace, WithMounts: len(x.files.Mounts()) > 0,
		Skip: func(at hashtree.Path, isDir bool) bool { return r.leavesOut(x, at, isDir) },
	})
	if err != nil {
		x.files.Close()
		return nil, err
	}
	r.sides[sideKey{at, within}] = x
	return x, nil
}

// make is like open, but creates the directory if it is missing and its parent exists. Another sync may create it
// concurrently.
func (r *syncRun) make(ctx context.Context, at access.Location, within string, mode uint32) (*side, error) {
	x, err := r.open(ctx, at, within)
	if !access.IsMissing(err) {
		return x, err
	}
	return r.makeNew(ctx, at, within, mode)
}

// makeBelow is like make, for a directory directly in To. It replaces a file of that name, as the plan does deeper in
// the tree. It also replaces a symbolic link, which would redirect copies and removals to a directory that the user
// has not named.
func (r *syncRun) makeBelow(ctx context.Context, top *side, name string) (*side, error) {
	at := top.Below(hashtree.Path{name})
	old, _, err := access.Stat(ctx, at, false)
	if err != nil || old.IsDir() || top.files.Volume == nil || r.sides[sideKey{at, name}] != nil {
		return r.make(ctx, at, name, 0o700)
	}
	if !r.DryRun {
		if err := top.files.Remove(ctx, name, false); err != nil && !access.IsMissing(err) {
			return nil, &fs.PathError{Op: "replace", Path: at.String(), Err: plan.Plain(err)}
		}
	}
	r.report(ctx, SyncChange{Change: Change{Path: at.String(), Action: plan.Remove, Mode: old.Mode, Size: sizeOf(&old)}})
	return r.makeNew(ctx, at, name, 0o700)
}

// makeNew is make for a directory that was missing.
func (r *syncRun) makeNew(ctx context.Context, at access.Location, within string, mode uint32) (x *side, err error) {
	if x = newSide(at, within, &plan.Dir{Cluster: at.Cluster, Path: at.Path}); !r.DryRun {
		dir, name := at.Split()
		above, failed := plan.OpenDir(ctx, dir, access.KeepsOwners())
		if failed == nil {
			defer above.Close()
			failed = above.Mknod(ctx, name, attr.MknodSpec{Mode: attr.TypeDir | mode&0o777 | 0o700})
		}
		if x, err = r.open(ctx, at, within); err != nil {
			return nil, &fs.PathError{Op: "make", Path: at.String(), Err: plan.Plain(cmp.Or(failed, err))}
		} else if failed != nil {
			return x, nil // another process has created it
		}
	}
	x.isNew, r.sides[sideKey{at, within}] = true, x
	return x, nil
}

// makeTop is like make, for a destination that is not itself the copy of a source directory.
func (r *syncRun) makeTop(ctx context.Context, at access.Location, mode uint32) (*side, error) {
	if x := r.sides[sideKey{at, ""}]; x != nil {
		return x, nil
	}
	x, err := r.make(ctx, at, "", mode)
	if err == nil && x.isNew {
		x.isNew = false
		r.report(ctx, SyncChange{Change: Change{Path: at.String(), Action: plan.Create, Mode: attr.TypeDir}})
	}
	return x, err
}

// leavesOut reports whether a side's listings should omit a name. Exclude patterns never hide the part files in a
// destination.
func (r *syncRun) leavesOut(x *side, at hashtree.Path, isDir bool) bool {
	inTo := slices.Concat(x.within, at)
	if !r.skip(inTo, isDir) || !x.isSource && r.isPart(at[len(at)-1], isDir) {
		return false
	}
	if !r.excludes(inTo, isDir) && (x.isSource || r.BothWays && len(at) > 1) {
		r.skipped(x.Below(at).String(), "named like the state of a sync both ways")
	}
	x.skippedIn.Store(at[:len(at)-1].String(), true)
	return true
}

// skip reports whether a path relative to To is excluded, or names a sync's state file.
func (r *syncRun) skip(at hashtree.Path, isDir bool) bool {
	return !isDir && reconcile.IsState(at[len(at)-1]) || r.excludes(at, isDir)
}

func (r *syncRun) excludes(at hashtree.Path, isDir bool) bool {
	return r.Exclude != nil && r.Exclude(at, isDir)
}
