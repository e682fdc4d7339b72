package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"slices"

	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/reconcile"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// A mirror pairs a source directory with the destination that a sync updates from it. In a difference, A is the entry
// of src and B that of dst.
type mirror struct {
	*syncRun
	src, dst *side
	spares   spares
	left     leftovers
}

type difference = hashtree.Difference

// byHash reports whether files are compared by their hashes, which requires that both sides record them.
func (m *mirror) byHash() bool { return m.src.Records && m.dst.Records && !m.BothWays }

func (m *mirror) rules() hashtree.Rules {
	rules := hashtree.Rules{Owners: m.plan.Owners, Alike: func(a, b *hashtree.Entry) bool {
		isDevice := a.Kind() == attr.TypeChar || a.Kind() == attr.TypeBlock // listings lack the device number
		return (!isDevice || m.BothWays) && m.alike(factsOf(a), factsOf(b))
	}}
	if !m.byHash() && !m.Checksum || m.BothWays {
		rules.Unchanged = func(a, b *hashtree.Entry) bool { return isTimeOf(b.Mtime, a.Mtime) && !a.Writers && !b.Writers }
	}
	return rules
}

// alike reports whether a copy already has all attributes of its source that this process can set.
func (r *syncRun) alike(a, b access.Facts) bool {
	switch {
	case r.BothWays:
		return a.Mode&0o777 == b.Mode&0o777
	case r.plan.Owners:
		return a.Mode == b.Mode && a.UID == b.UID && a.GID == b.GID && isTimeOf(b.Mtime, a.Mtime)
	}
	return a.Mode&0o1777 == b.Mode&0o1777 && isTimeOf(b.Mtime, a.Mtime) || r.isForeignDir(&b)
}

// isForeignDir reports whether the user cannot set the attributes of a directory, such as a project's.
func (r *syncRun) isForeignDir(f *access.Facts) bool {
	return f.IsDir() && !r.plan.Owners && int(f.UID) != os.Geteuid()
}

func (r *syncRun) options(ctx context.Context) plan.Options {
	o := plan.Options{
		Compare: r.action, Displaces: func(_, _ *access.Facts) bool { return true },
		Removes: r.Delete || r.BothWays, RemovesLast: true, OpensDirs: true, Durable: true,
		DryRun: r.DryRun, TrustsSnapshots: r.Force, Guarded: r.BothWays, Jobs: r.Copier.tokens(),
		PartName: func(s *plan.Step) string { return reconcile.NewPart(path.Base(s.Dst())) },
		Report:   func(s *plan.Step) { r.note(ctx, s) }, Skipped: r.skipped,
	}
	o.Keep = plan.Keep{Owners: access.KeepsOwners(), HardLinks: r.HardLinks, Specials: true, StripsACLs: r.ACLs, StripsXattrs: r.Xattrs}
	if r.Dropped != nil {
		o.Dropped = func(s *plan.Step, key string) { r.Dropped(s.From.Show(s.Src()), key) }
	}
	return o
}

// mirrorAll compares some sources with their copies, and makes the changes in one plan.
func (r *syncRun) mirrorAll(ctx context.Context, all []*source) error {
	r.plan = plan.New(r.options(ctx))
	defer r.plan.Close()
	// Merged sources cannot be planned lazily, because one source may fill the directories of another.
	r.plan.Lazy = !slices.ContainsFunc(all, (*source).isMerged)
	if top := r.sides[sideKey{r.To, ""}]; top != nil {
		r.plan.Around = top.files.Volume
	}
	if err := r.planAll(ctx, all); err != nil {
		return err
	}
	if err := r.checkRemovals(ctx, all); err != nil {
		return err
	}
	before := r.result
	r.collectSpares()
	r.plan.Copy(ctx, r.copyFiles)
	for _, s := range all {
		s.removeLeftovers(ctx)
	}
	if r.plan.Finish(ctx); r.DryRun || r.result == before {
		return nil
	}
	for _, s := range all {
		if s.dst.isNew = false; s.byHash() && ctx.Err() == nil {
			// This records the hashes. If it fails, the next run reads the files instead.
			_ = s.compare(ctx)
		}
	}
	return nil
}

func (r *syncRun) planAll(ctx context.Context, all []*source) error {
	err := r.dirs.For(ctx, len(all), func(ctx context.Context, i int) error {
		err := all[i].compare(ctx)
		if err == nil && all[i].moveDirs(ctx) && !r.DryRun {
			err = all[i].compare(ctx)
		}
		return err
	})
	for i := 0; i < len(all) && err == nil; i++ {
		if top := all[i].topStep(ctx); !all[i].yields(ctx, top, nil) {
			err = r.plan.Add(ctx, top)
		}
	}
	return err
}

// action returns the action for a name that has the same type on both sides.
func (r *syncRun) action(ctx context.Context, s *plan.Step) (action string, err error) {
	have := s.Have
	switch {
	case r.Update && have.IsFile() && have.Mtime > s.Want.Mtime:
		s.Passed = true
		return "", nil
	case foundOf(s).Kind == hashtree.Modified || s.Want.Rdev != have.Rdev:
		return plan.Replace, nil
	case have.IsDir(): // changing its entries changes its mtime
		have.Mtime = s.Want.Mtime
	}
	if !r.alike(s.Want, have) {
		action = plan.Attributes
	} else if (r.ACLs || r.Xattrs) && !r.isForeignDir(&have) {
		action, err = r.plan.CompareXattrs(ctx, s)
	}
	if action != "" && r.HardLinks && s.IsOtherwiseLinked() {
		action = plan.Replace
	}
	return action, err
}

var errChangedThere = errors.New("it was changed while it was copied: sync again")

// note reports a change of a name in the destination, or its failure.
func (r *syncRun) note(ctx context.Context, s *plan.Step) {
	f := foundOf(s)
	c := Change{Path: f.dst.show(s.Dst()), Action: s.Action, Mode: s.Mode(), Size: sizeOf(new(cmp.Or(s.Want, s.Have)))}
	if s.Err != nil {
		c.Action, c.Err = "", plan.Plain(s.Err)
	}
	switch {
	case plan.IsUnreadable(s.Err):
		if c.Path = f.src.show(s.Src()); access.IsMissing(s.Err) {
			r.skipped(c.Path, "gone")
			return
		}
	case errors.Is(s.Err, plan.ErrChanged):
		c.Err = fmt.Errorf("%w: sync again", c.Err)
	case errors.Is(s.Err, plan.ErrDirInTheWay) && !r.Delete && !r.BothWays:
		c.Err = fmt.Errorf("%w, or give --delete", c.Err)
	}
	f.left.noteCopy(s)
	r.report(ctx, SyncChange{Change: c})
}
