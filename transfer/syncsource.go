package transfer

import (
	"cmp"
	"context"
	"io/fs"
	"path"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// A source is a directory or a file that a sync copies. Several sources are merged as in rsync: a name is removed
// only if all of them lack it. If two have the same name, a directory wins over a file, and otherwise the first
// source wins.
type source struct {
	*mirror
	file  string // the file's name in src; empty if the source is src itself
	name  string // its name in To; empty if its entries go there directly
	index int
	top   difference
}

// oneWay opens all sources before it makes anything, and then mirrors them.
func (r *syncRun) oneWay(ctx context.Context) error {
	var all []*source
	for _, from := range append([]access.Location{r.From}, r.Also...) {
		s, err := r.openSource(ctx, from)
		if err != nil {
			return err
		} else if s.name == "" || !r.excludes(hashtree.Path{s.name}, s.file == "") {
			s.index, all = len(all), append(all, s)
		}
	}
	var dsts []*side
	ofFiles := map[*side]*mirror{}
	for _, s := range all {
		if err := r.openDestination(ctx, s); err != nil {
			return err
		}
		if r.named[s.name] = append(r.named[s.name], s); s.file != "" { // the files of a directory share their batches
			s.mirror = cmp.Or(ofFiles[s.src], s.mirror)
			ofFiles[s.src] = s.mirror
		} else if !slices.ContainsFunc(dsts, func(x *side) bool { return x.files.ID == s.dst.files.ID }) {
			dsts = append(dsts, s.dst)
		}
	}
	for _, s := range all {
		if err := r.checkSurvives(ctx, s, dsts); err != nil {
			return err
		}
	}
	if err := r.lock(ctx, ".", dsts...); err != nil {
		return err
	}
	return r.mirrorAll(ctx, all)
}

func (r *syncRun) openSource(ctx context.Context, from access.Location) (_ *source, err error) {
	s := &source{mirror: &mirror{syncRun: r}}
	dir, name := path.Split(from.Path)
	if name != "." && name != ".." {
		s.name = name
	}
	if len(r.Also) > 0 && s.name != "" && isLink(ctx, from) { // syncing dir/* must give the same result as dir/
		err = &fs.PathError{Op: "open", Path: from.String(), Err: rfs.ErrNotDir}
	} else if s.src, err = r.open(ctx, from, s.name); err == nil {
		s.src.isSource = true
		return s, r.checkApart(ctx, r.To.Below(hashtree.Path{}.With(s.name)), s.src)
	} else if s.name == "" || !access.IsNotDir(err) && !access.IsMissing(err) { // a symbolic link may lead nowhere
		return nil, err
	}
	var other error
	if s.src, other = r.open(ctx, access.Location{Cluster: from.Cluster, Path: cmp.Or(dir, ".")}, ""); other == nil {
		_, other = s.src.files.Lstat(ctx, name)
	}
	if s.file = name; other != nil {
		return nil, err
	}
	return s, nil
}

func isLink(ctx context.Context, at access.Location) bool {
	f, _, err := access.Stat(ctx, at, false)
	return err == nil && f.Kind() == attr.TypeLink
}

// openDestination creates To and, for a directory source, its copy in To. If the only source is a file and To is no
// directory, To is the name of the copy.
func (r *syncRun) openDestination(ctx context.Context, s *source) (err error) {
	switch {
	case s.name == "":
		s.dst, err = r.make(ctx, r.To, "", 0o700)
	case s.file == "":
		if s.dst, err = r.makeTop(ctx, r.To, 0o755); err == nil {
			s.dst, err = r.makeBelow(ctx, s.dst, s.name)
		}
	case len(r.Also) > 0 || strings.HasSuffix(r.To.Path, "/"):
		s.dst, err = r.makeTop(ctx, r.To, 0o755)
	default:
		if s.dst, err = r.open(ctx, r.To, ""); access.IsMissing(err) || access.IsNotDir(err) {
			to := r.To
			to.Path, s.name = plan.Split(to.Path)
			s.dst, err = r.open(ctx, to, "")
		}
	}
	return err
}

// compare compares the source with its copy, and stores the difference in s.top.
func (s *source) compare(ctx context.Context) (err error) {
	a, b := s.dst.Top, new(s.dst.Top) // in a two-way sync, the top directories keep their own attributes
	if s.BothWays {
		a.Inode = 0 // or the plan would take the destination for a part of the source
	} else {
		if a, err = s.src.Stat(ctx, hashtree.Path{}.With(s.file)); err != nil {
			return err
		}
		if *b, err = s.dst.Stat(ctx, hashtree.Path{}.With(s.target())); access.IsMissing(err) || s.dst.isNew {
			b = nil
		} else if err != nil {
			return err
		}
	}
	all, err := s.rules().Compare(ctx, s.src.Tree, s.dst.Tree, &a, b)
	if s.top = (difference{A: &a, B: b}); len(all) > 0 {
		s.top = all[0]
	}
	return err
}

// target returns the name of the copy in dst, which is empty for a directory.
func (s *source) target() string {
	if s.file == "" {
		return ""
	}
	return s.name
}

// isMerged reports whether another source may contain the same names as this one.
func (s *source) isMerged() bool {
	return len(s.Also) > 0 && (len(s.named[""]) > 0 || len(s.named[s.name]) > 1)
}

// yields reports whether another source takes precedence for this step. If an earlier source has the same directory,
// it marks the step as Passive.
func (s *source) yields(ctx context.Context, step *plan.Step, at hashtree.Path) bool {
	if !s.isMerged() {
		return false
	}
	others := s.named[""]
	if at = append(hashtree.Path{}.With(s.name), at...); len(at) > 0 {
		others = slices.Concat(others, s.named[at[0]])
	}
	for _, other := range others {
		if other == s {
			continue
		}
		switch has, err := other.lookUp(ctx, at); {
		case err != nil:
			step.Err = plan.Unreadable(err)
		case !has.Exists():
		case !step.Want.IsDir() && (!step.Want.Exists() || has.IsDir() || other.index < s.index):
			return true
		case step.Want.IsDir() && has.IsDir() && other.index < s.index:
			step.Passive = true
		}
	}
	return false
}

// lookUp returns the source's file for a path relative to To, or zero Facts if there is none.
func (s *source) lookUp(ctx context.Context, inTo hashtree.Path) (access.Facts, error) {
	at, has := inTo, access.Facts{Mode: attr.TypeDir}
	if s.file == "" && s.name != "" {
		at = at[1:]
	}
	for n := range at {
		if !has.IsDir() {
			return access.Facts{}, nil
		}
		var err error
		if has, err = s.src.files.Lstat(ctx, at[:n+1].String()); access.IsMissing(err) {
			return access.Facts{}, nil
		} else if err != nil {
			return has, err
		}
	}
	if len(inTo) > 0 && s.skip(inTo, has.IsDir()) {
		return access.Facts{}, nil
	}
	return has, nil
}
