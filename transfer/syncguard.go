package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/reconcile"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transfer/internal/plan"
)

// checkApart returns an error if inner, which need not exist, is inside one of the outer sides. Such a sync would
// never end, or would remove its own source.
func (r *syncRun) checkApart(ctx context.Context, inner access.Location, outer ...*side) error {
	var below access.Facts
	for at, missing := inner.Path, 0; len(outer) > 0; {
		here, err := plan.Stat(ctx, inner.Cluster, at)
		if access.IsMissing(err) && !below.Exists() && missing < 2 { // a sync makes up to two directories
			at, _ = plan.Split(at)
			missing++
			continue
		} else if err != nil || here.ID == below.ID {
			break
		}
		if i := slices.IndexFunc(outer, func(x *side) bool { return x.is(ctx, &here) }); i >= 0 {
			return fmt.Errorf("%v is inside %v: name directories that are apart: %w", inner, outer[i].Location, rfs.ErrInvalid)
		}
		below, at = here, at+"/.."
	}
	return nil //nolint:nilerr // a directory that cannot be read is no side
}

// is reports whether x, which may be nil, is the directory dir. It also recognizes one directory that is reached in
// two ways, by its inode number and times.
func (x *side) is(ctx context.Context, dir *access.Facts) bool {
	if x == nil || x.files.Volume == nil || x.files.ID.Ino != dir.ID.Ino {
		return false
	}
	top, err := x.files.Lstat(ctx, ".")
	return err == nil && (dir.ID.Dev == top.ID.Dev && top.ID.Dev != 0 || dir.Ctime == top.Ctime && dir.Mtime == top.Mtime)
}

// checkSurvives refuses a source that Delete would remove from one of the destinations.
func (r *syncRun) checkSurvives(ctx context.Context, s *source, dsts []*side) error {
	if !r.Delete || s.src.files.IsSnapshot(s.src.files.ID) {
		return nil
	}
	return r.checkApart(ctx, s.src.Location, dsts...)
}

// These constants rank file types by significance. A side counts as emptied if it has lost all names of the most
// significant type that it had, because a purge or rm can leave directories and symbolic links behind.
const (
	noName = iota
	onlyDirs
	noRegularFile
	regularFiles
)

func weightOf(name string, mode uint32) int {
	switch kind := mode & attr.TypeMask; {
	case reconcile.IsPart(name):
		return noName
	case kind == attr.TypeDir:
		return onlyDirs
	case kind == attr.TypeFile:
		return regularFiles
	}
	return noRegularFile
}

// weigh returns the most significant file type below a directory. It stops at the first regular file.
func weigh(ctx context.Context, t *hashtree.Tree, dir hashtree.Path) (most int) {
	all, _ := t.List(ctx, dir) // a directory that cannot be listed counts as empty
	for _, e := range all {
		most = max(most, weightOf(e.Name, e.Mode))
	}
	for _, e := range all {
		if e.IsDir() && most < regularFiles {
			most = max(most, weigh(ctx, t, dir.With(e.Name)))
		}
	}
	return most
}

// checkRemovals keeps an emptied source, such as a mount point without its mount, from emptying the destination. It
// also warns of a purge, and applies MaxDelete.
func (r *syncRun) checkRemovals(ctx context.Context, all []*source) error {
	if !r.plan.Removes {
		return nil
	}
	for _, s := range all {
		if s.file == "" {
			r.warnOfPurge(ctx, s.src, ".")
			r.warnOfPurge(ctx, s.dst, ".")
		}
	}
	removals, lost, asked := r.plan.Removals(), map[*side]int{}, map[*plan.Step]bool{}
	for _, s := range removals {
		f := foundOf(s)
		if lost[f.dst] = max(lost[f.dst], weightOf(s.Name, s.Have.Mode)); s.Parent.Want.Exists() && !asked[s.Parent] {
			asked[s.Parent] = true
			r.warnOfPurge(ctx, f.src, s.Parent.Src()) // a nested account may have a rule of its own
		}
	}
	for _, s := range all {
		if s.file != "" || r.Force || r.BothWays || lost[s.dst] == noName {
			continue
		}
		if has := weigh(ctx, s.src.Tree, nil); has < lost[s.dst] {
			what := map[bool]string{true: "is empty", false: "has no files"}[has == noName]
			return fmt.Errorf("%v %s, so all in %v would be removed: is it mounted? --force goes on", s.src.Location, what, s.dst.Location)
		}
	}
	if r.MaxDelete != nil && len(removals) > *r.MaxDelete {
		err := fmt.Errorf("nothing is removed, since --max-delete is %d and the names to remove are %d: list them with -n and without that flag", *r.MaxDelete, len(removals))
		r.report(ctx, SyncChange{Change: Change{Path: foundOf(removals[0]).dst.String(), Mode: attr.TypeDir, Err: err}})
		r.plan.RemoveNothing()
	}
	return nil
}

// warnOfPurge calls Purged if a rule applies to a directory, once for each side.
func (r *syncRun) warnOfPurge(ctx context.Context, x *side, dir string) {
	if r.Purged == nil || r.purged[x.String()] {
		return
	}
	at, _, err := access.OpenAnchor(ctx, x.Below(hashtree.Path{dir}), nil)
	if err != nil || at == nil { // it is not on rfs
		return
	}
	defer at.Close()
	query := &metapb.SubtreeQuery{Op: &metapb.SubtreeQuery_GetRules{GetRules: &metapb.GetRules{Below: at.Below()}}}
	if rep, err := at.AskSubtree(ctx, query); err == nil && len(rep.GetRules()) > 0 {
		first := slices.MinFunc(rep.GetRules(), func(a, b *metapb.AgeRule) int { return cmp.Compare(a.GetOlder(), b.GetOlder()) })
		r.purged[x.String()] = true
		r.Purged(x.show(dir), time.Duration(first.GetOlder()))
	}
}

// lock locks name on all the sides. It never waits while it holds one of these locks, so that syncs among a ring of
// sites cannot deadlock.
func (r *syncRun) lock(ctx context.Context, name string, sides ...*side) error {
	for i, said := 0, false; i < len(sides) && !r.DryRun; {
		unlock, err := sides[i].files.Lock(ctx, name)
		if err == nil {
			r.unlocks, i = append(r.unlocks, unlock), i+1
			continue
		} else if !errors.Is(err, rfs.ErrWouldBlock) {
			return fmt.Errorf("lock %v: %w", sides[i].Location, plan.Plain(err))
		}
		if r.unlock(); !said && r.Waits != nil {
			r.Waits(sides[i].String())
		}
		if i, said = 0, true; !pause.For(ctx, time.Duration(50+random.Uint64()%450)*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

func (r *syncRun) unlock() {
	for _, unlock := range r.unlocks {
		unlock()
	}
	r.unlocks = nil
}
