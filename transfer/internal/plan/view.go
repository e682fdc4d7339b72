package plan

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"

	"rfs/internal/tree/access"
)

// BothSides is the View that lists the source and the destination.
func BothSides(ctx context.Context, dir *Step) ([]*Step, error) {
	all := map[string]*Step{}
	if err := listSource(ctx, dir, all); err != nil || !dir.Have.IsDir() {
		return sorted(all), err
	}
	err := list(ctx, dir, dir.To, dir.Dst(), func(name string, f access.Facts, err error) {
		if all[name] == nil {
			all[name] = &Step{Name: name}
		}
		if all[name].Have = f; err != nil {
			all[name].Err = err
		}
	})
	return sorted(all), err
}

// SourceSide is the View of a copy that removes nothing. It never lists the destination, which may be large, and
// which many processes may fill at the same time.
func SourceSide(ctx context.Context, dir *Step) ([]*Step, error) {
	all := map[string]*Step{}
	err := listSource(ctx, dir, all)
	return LookUp(ctx, dir, sorted(all)), err
}

// LookUp looks up the given entries of dir in the destination, sets their Have, and returns them. It skips regular
// files, which the Carrier looks up itself.
func LookUp(ctx context.Context, dir *Step, all []*Step) []*Step {
	for _, s := range all {
		if !dir.Have.IsDir() || s.Want.IsFile() || s.Err != nil {
			continue
		}
		s.Have, s.Err = dir.To.Lstat(ctx, path.Join(dir.Dst(), s.Name))
		if access.IsMissing(s.Err) || errors.Is(s.Err, fs.ErrPermission) { // InWritable may still unlock the directory
			s.Err = nil
		}
	}
	return all
}

// Into is like Onto, but the plan will list only the source (SourceSide). The destination of a regular file is not
// looked up.
func (s *Step) Into(ctx context.Context, to *Dir, name string) (err error) {
	if to.Volume != nil && !s.Want.IsFile() {
		err = s.Onto(ctx, to, name)
	}
	s.To, s.Target, s.View = to, name, SourceSide
	return err
}

// Onto sets the destination of a root's step to name in the directory to, and looks that name up. The plan will
// list both the source and the destination (BothSides).
func (s *Step) Onto(ctx context.Context, to *Dir, name string) (err error) {
	s.To, s.Target, s.View = to, name, BothSides
	if s.Have, err = to.Lstat(ctx, name); access.IsMissing(err) {
		return nil
	}
	return err
}

func listSource(ctx context.Context, dir *Step, all map[string]*Step) error {
	if !dir.Want.IsDir() {
		return nil
	}
	return Unreadable(list(ctx, dir, dir.From, dir.Src(), func(name string, f access.Facts, err error) {
		all[name] = &Step{Name: name, Want: f, Err: Unreadable(err)}
	}))
}

// list calls add for each name on one side of a directory. If Root.Way is set, it visits only the next name of that
// path.
func list(ctx context.Context, dir *Step, side *Dir, at string, add func(string, access.Facts, error)) (err error) {
	var all map[string]access.Facts
	if dir.depth < len(dir.Way) {
		all = map[string]access.Facts{dir.Way[dir.depth]: {}}
	} else if all, err = side.List(ctx, at); all == nil {
		return err
	}
	for name, f := range all {
		var err error
		if !f.Exists() {
			f, err = side.Lstat(ctx, path.Join(at, name))
		}
		if !access.IsMissing(err) {
			add(name, f, err)
		}
	}
	return nil
}

func sorted(byName map[string]*Step) []*Step {
	all := make([]*Step, 0, len(byName))
	for _, name := range slices.Sorted(maps.Keys(byName)) {
		all = append(all, byName[name])
	}
	return all
}
