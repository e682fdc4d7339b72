package transfer

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/merkle"
	"rfs/transfer/internal/plan"
)

// The plan of a sync normally sees only the names that differ, and the contents of directories that one side lacks.
// But hashes do not cover hard links, ACLs and extended attributes, so if the sync preserves these, the plan sees all
// names.

// found is the Data of a step.
type found struct {
	*source
	dir hashtree.Path
	difference
}

func foundOf(s *plan.Step) *found { return s.Data.(*found) }

func (r *syncRun) seesAll() bool { return r.HardLinks || r.ACLs || r.Xattrs }

func factsOf(e *hashtree.Entry) access.Facts {
	if e == nil {
		return access.Facts{}
	}
	return access.Facts{ID: access.FileID{Ino: e.Inode}, Mode: e.Mode, UID: e.UID, GID: e.GID, Size: e.Size, Mtime: e.Mtime, Ctime: e.Ctime}
}

func entryOf(name string, f *access.Facts) *hashtree.Entry {
	e := &hashtree.Entry{Inode: f.ID.Ino, Size: f.Size, Ctime: f.Ctime}
	e.Name, e.Mode, e.UID, e.GID, e.Mtime = name, f.Mode, f.UID, f.GID, f.Mtime
	return e
}

func (s *source) topStep(ctx context.Context) *plan.Step {
	top := s.step(nil, s.top)
	top.Root = &plan.Root{From: s.src.files, To: s.dst.files, Source: cmp.Or(s.file, "."), Target: cmp.Or(s.target(), "."), View: s.view}
	if s.file == "" {
		top.Within = s.name
	} else if s.complete(ctx, top, s.seesAll()); s.top.Kind != "" && top.Want.Size > leastPatched {
		s.findLeftovers(ctx)
	}
	return top
}

func (s *source) step(dir hashtree.Path, d difference) *plan.Step {
	if d.A.IsFile() && errors.Is(d.Err, merkle.ErrChanged) { // such as a log that grows
		d.Kind, d.Err, d.A.Err = hashtree.Modified, nil, nil
	} else if at, ok := errors.AsType[*fs.PathError](d.Err); ok && at.Path == s.src.Below(dir.With(d.A.Name)).String() {
		d.Err = plan.Unreadable(d.Err)
	}
	return &plan.Step{Name: d.Last().Name, Want: factsOf(d.A), Have: factsOf(d.B), Err: d.Err, Data: &found{s, dir, d}}
}

// view is the plan's View.
func (s *source) view(ctx context.Context, dir *plan.Step) ([]*plan.Step, error) {
	at := foundOf(dir).dir.With(dir.Name)
	differing, err := s.differences(ctx, dir, at)
	if err != nil {
		return nil, err
	}
	all := make([]*plan.Step, len(differing))
	for i, d := range differing {
		all[i] = s.step(at, d)
	}
	if !dir.Want.Exists() {
		_, dir.Stays = s.dst.skippedIn.Load(at.String())
		return all, nil
	}
	if s.seesAll() {
		if all, err = s.withTheRest(ctx, dir, at, all); err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(all, func(step *plan.Step) bool {
		switch f := foundOf(step); {
		case f.Kind == actMove, f.A == nil && dir.Passive, s.yields(ctx, step, at.With(step.Name)):
			return true
		case f.A == nil && s.isPart(step.Name, step.Have.IsDir()):
			s.left.add(dir, at, f.B)
			return true
		}
		s.complete(ctx, step, false)
		return false
	}), nil
}

// differences returns the differences in a directory. If only one side has the directory, every name in it is a
// difference.
func (s *source) differences(ctx context.Context, dir *plan.Step, at hashtree.Path) (all []difference, _ error) {
	switch {
	case !dir.Have.IsDir():
		entries, err := s.src.List(ctx, at)
		for i := range entries {
			all = append(all, difference{Kind: hashtree.Removed, A: &entries[i]})
		}
		return all, plan.Unreadable(err)
	case !dir.Want.IsDir():
		entries, err := s.dst.List(ctx, at)
		for i := range entries {
			all = append(all, difference{Kind: hashtree.Added, B: &entries[i]})
		}
		return all, err
	}
	return foundOf(dir).Below, nil
}

// withTheRest adds steps for the names that the comparison found equal, and fills in the full attributes of all steps
// of the directory.
func (s *source) withTheRest(ctx context.Context, dir *plan.Step, at hashtree.Path, differing []*plan.Step) ([]*plan.Step, error) {
	listed, err := plan.BothSides(ctx, dir)
	all, byName := slices.Clone(differing), func(x *plan.Step, name string) int { return strings.Compare(x.Name, name) }
	for _, x := range listed {
		if i, ok := slices.BinarySearchFunc(differing, x.Name, byName); ok {
			takeIdentity(&differing[i].Want, &x.Want)
			takeIdentity(&differing[i].Have, &x.Have)
			continue
		}
		// A name that was changed since the comparison waits for the next run. Old bytes must not get its new mtime.
		same := x.Want.Kind() == x.Have.Kind() && (x.Want.IsDir() || isTimeOf(x.Have.Mtime, x.Want.Mtime))
		if same && x.Err == nil && !s.skip(slices.Concat(s.src.within, at.With(x.Name)), x.Want.IsDir()) {
			x.Data = &found{s, at, difference{A: entryOf(x.Name, &x.Want), B: entryOf(x.Name, &x.Have)}}
			all = append(all, x)
		}
	}
	slices.SortFunc(all, func(a, b *plan.Step) int { return byName(a, b.Name) })
	return all, err
}

// takeIdentity copies from full those facts that a comparison's listings lack.
func takeIdentity(f, full *access.Facts) {
	if f.Kind() == full.Kind() {
		f.ID, f.Nlink, f.Rdev, f.Plain = full.ID, full.Nlink, full.Rdev, full.Plain
	}
}

// complete fetches a name's attributes if the plan needs more than the listing gave, or if always is true. In a
// two-way sync the listings come from the state files.
func (s *source) complete(ctx context.Context, step *plan.Step, always bool) {
	switch f := foundOf(step); {
	case step.Err != nil || f.A == nil:
	case s.BothWays:
		if !s.DryRun && !f.A.IsFile() && f.Kind != "" && f.Kind != hashtree.Attributes {
			step.Err = f.lookAtSource(ctx, step)
		}
	case always || plan.Special(f.A.Mode) != "":
		full, err := s.src.files.Lstat(ctx, f.dir.With(f.A.Name).String())
		takeIdentity(&step.Want, &full)
		if step.Err = plan.Unreadable(err); err == nil && f.B != nil {
			full, step.Err = s.dst.files.Lstat(ctx, f.dir.With(f.B.Name).String())
			takeIdentity(&step.Have, &full)
		}
	}
}

// lookAtSource updates a step with the current attributes of its source. A two-way sync keeps the merged permissions.
func (f *found) lookAtSource(ctx context.Context, step *plan.Step) error {
	now, err := f.src.files.Lstat(ctx, f.dir.With(f.A.Name).String())
	if err != nil || now.Kind() != f.A.Kind() {
		return plan.Unreadable(cmp.Or(err, errChangedThere))
	}
	if f.BothWays {
		// If the file has grown since the merge, copy only the version that was merged.
		if now.Mode = now.Mode&^0o777 | f.A.Mode&0o777; now.IsFile() && now.Size > f.A.Size {
			now.Size, now.Mtime = f.A.Size, f.A.Mtime
		}
	}
	now.Sparse = now.Sparse || f.Sparse && now.Size >= int64(len(zeroChunk))
	step.Want = now
	return nil
}
