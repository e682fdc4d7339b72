package plan

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path"
	"slices"
	"syscall"
	"time"

	"rfs"
	"rfs/internal/tree/access"
	"rfs/raftmeta/attr"
)

// A Carrier copies the content of regular files. For each step it fills a part file, and calls Publish and Done. If
// the destination is already up to date, it may instead change the action to Attributes, or clear it.
type Carrier func(ctx context.Context, files []*Step)

// roundSteps is how many steps a Lazy plan collects before it carries them out.
const roundSteps = 1 << 15

// Copy creates and replaces all names. The caller must then call Finish, even if ctx has ended.
func (p *Plan) Copy(ctx context.Context, carry Carrier) {
	for done := 0; ctx.Err() == nil; done = len(p.Steps) {
		p.listMore(ctx, done+roundSteps)
		round := p.Steps[done:]
		p.MakeDirs(ctx, round)
		carry(ctx, Select(round, (*Step).Carries))
		if p.MakeOthers(ctx, round, carry); len(p.unlisted) == 0 {
			return
		}
		round = slices.DeleteFunc(round, func(s *Step) bool { return s.Want.Exists() && !s.Want.IsDir() })
		p.Steps = p.Steps[:done+len(round)]
	}
}

// listMore lists new directories until the plan has at least the given number of steps.
func (p *Plan) listMore(ctx context.Context, steps int) {
	for len(p.unlisted) > 0 && len(p.Steps) < steps && ctx.Err() == nil {
		n := min(len(p.unlisted), cap(p.spare)+1)
		dirs := Select(p.unlisted[:n], (*Step).Pending)
		p.unlisted = p.unlisted[n:]
		p.each(ctx, dirs, func(s *Step) {
			if err := p.descend(ctx, s); err != nil {
				p.Done(ctx, s, err)
			}
		})
		for _, s := range dirs {
			p.orderBelow(s)
		}
	}
}

// Finish carries out the remaining removals, and gives the directories their final attributes.
func (p *Plan) Finish(ctx context.Context) {
	p.removeAll(ctx, Select(p.Steps, func(s *Step) bool { return s.Action == Remove && !p.removesFirst(s) }))
	p.lockAgain(ctx)
	p.SealDirs(ctx, p.Steps)
}

func (p *Plan) removesFirst(s *Step) bool {
	return s.Action == Remove && (s.inTheWay || !p.RemovesLast)
}

// Select returns the pending steps that satisfy the predicate.
func Select(all []*Step, is func(*Step) bool) (some []*Step) {
	for _, s := range all {
		if is(s) && s.Pending() {
			some = append(some, s)
		}
	}
	return some
}

// each calls do for the pending steps, several at a time, until ctx ends.
func (p *Plan) each(ctx context.Context, all []*Step, do func(*Step)) {
	_ = p.spare.For(ctx, len(all), func(_ context.Context, i int) error { // errors are stored in the steps
		if all[i].Pending() {
			do(all[i])
		}
		return nil
	})
}

// levels groups steps by their depth. The steps of a level do not depend on each other.
func levels(all []*Step) (byDepth [][]*Step) {
	for _, s := range all {
		for len(byDepth) <= s.depth {
			byDepth = append(byDepth, nil)
		}
		byDepth[s.depth] = append(byDepth[s.depth], s)
	}
	return byDepth
}

// MakeDirs carries out the removals that must come first, and then creates the directories among the steps.
func (p *Plan) MakeDirs(ctx context.Context, all []*Step) {
	p.removeAll(ctx, Select(all, p.removesFirst))
	for _, s := range Select(all, func(s *Step) bool { return s.Old != nil && !s.Old.Gone && s.Old.Have.IsDir() }) {
		p.Done(ctx, s, ErrDirInTheWay)
	}
	for _, level := range levels(Select(all, func(s *Step) bool { return s.Want.IsDir() && s.Makes() })) {
		p.each(ctx, level, func(s *Step) { p.Done(ctx, s, p.InWritable(ctx, s, func() error { return p.makeDir(ctx, s) })) })
	}
}

// MakeOthers makes the names that are neither directories nor carried already. Hard links come last. It calls carry for
// those of them that turn out to need the content.
func (p *Plan) MakeOthers(ctx context.Context, all []*Step, carry Carrier) {
	links := Select(all, func(s *Step) bool { return s.First != nil && s.Action != "" })
	p.makeNames(ctx, Select(all, func(s *Step) bool { return s.First == nil }))
	for try := 1; try < Tries && ctx.Err() == nil; try++ {
		firsts := p.replaceFailedFirsts(links)
		if len(firsts) == 0 {
			break
		}
		carry(ctx, Select(firsts, (*Step).Carries))
		p.makeNames(ctx, firsts)
	}
	links = Select(links, func(s *Step) bool { return s.First != nil })
	p.makeNames(ctx, links)
	if split := Select(links, (*Step).Carries); len(split) > 0 {
		carry(ctx, split)
	}
}

// replaceFailedFirsts makes the next name of a file its first one, if the first could not be made. It returns these names.
func (p *Plan) replaceFailedFirsts(links []*Step) (firsts []*Step) {
	hasFailed := func(first *Step) bool { return first != nil && first.Makes() && !first.Passed && !first.Pending() }
	for _, s := range Select(links, func(s *Step) bool { return hasFailed(s.First) }) {
		id := identity{s.From.Cluster, s.Want.ID}
		if s.First = p.linked[id]; hasFailed(s.First) {
			s.First, p.linked[id] = nil, s
			firsts = append(firsts, s)
		}
	}
	return firsts
}

// makeNames calls MakeName for the steps that need it.
func (p *Plan) makeNames(ctx context.Context, all []*Step) {
	isDue := func(s *Step) bool { return s.Action != "" && s.Want.Exists() && !s.Want.IsDir() && !s.Carries() }
	p.each(ctx, Select(all, isDue), func(s *Step) {
		err := p.MakeName(ctx, s)
		if s.First != nil && p.SplitsLinks && errors.Is(err, syscall.EXDEV) {
			if s.First = nil; s.Carries() {
				return
			}
			err = p.MakeName(ctx, s)
		}
		if s.Passed {
			p.skip(s.From.Show(s.Src()), Special(s.Want.Mode))
		} else {
			p.Done(ctx, s, err)
		}
	})
}

func (p *Plan) removeAll(ctx context.Context, all []*Step) {
	for _, level := range slices.Backward(levels(all)) {
		p.each(ctx, level, func(s *Step) { p.remove(ctx, s) })
		for _, s := range level {
			if !s.Gone && s.Parent != nil {
				s.Parent.Stays = true
			}
		}
	}
}

func (p *Plan) remove(ctx context.Context, s *Step) {
	if s.Gone || s.Stays {
		return
	}
	err := p.InWritable(ctx, s, func() error {
		if err := p.guard(ctx, s); err != nil {
			return err
		}
		return s.To.Remove(ctx, s.Dst(), s.Have.IsDir())
	})
	switch {
	case access.IsMissing(err), s.inTheWay && errors.Is(err, syscall.EISDIR): // another process removed it first
		s.Gone = true
	case !p.Exact && (errors.Is(err, syscall.ENOTEMPTY) || errors.Is(err, rfs.ErrNotEmpty)):
		p.skip(s.To.Show(s.Dst()), withOtherNames)
	default:
		s.Gone = err == nil
		p.Done(ctx, s, err)
	}
}

// SealDirs calls Seal for the directories among the steps. The deepest come first, because the final mode of a
// parent may deny its owner access.
func (p *Plan) SealDirs(ctx context.Context, all []*Step) {
	for _, level := range slices.Backward(levels(Select(all, func(s *Step) bool { return s.Want.IsDir() }))) {
		p.each(ctx, level, func(s *Step) {
			if err := p.Seal(ctx, s); err != nil || s.Action == Attributes {
				p.Done(ctx, s, err)
			}
		})
	}
	flushed := map[*Dir]bool{}
	for _, s := range Select(all, func(s *Step) bool { return s.Parent == nil && s.Target != "." && !p.DryRun }) {
		if !flushed[s.To] && ctx.Err() == nil {
			flushed[s.To] = true
			if err := p.flush(ctx, s.To, "."); err != nil {
				p.Done(ctx, s, err)
			}
		}
	}
}

// Seal gives a directory its final attributes, and makes its entries durable. All entries must exist by then.
func (p *Plan) Seal(ctx context.Context, s *Step) (err error) {
	switch {
	case p.DryRun:
		return nil
	case s.Passive:
	case s.Action != "":
		err = p.Update(ctx, s)
	case !p.Guarded: // restore the mtime, which only the directory's owner may set
		var now access.Facts
		if now, err = s.To.Lstat(ctx, s.Dst()); err == nil && now.Mtime != s.Want.Mtime && (p.Owners || int(now.UID) == os.Geteuid()) {
			err = p.Update(ctx, s)
		}
	}
	return errors.Join(err, p.flush(ctx, s.To, s.Dst()))
}

// FlushNames makes the names of some steps durable. It passes over directories that could not be made.
func (p *Plan) FlushNames(ctx context.Context, steps []*Step) error {
	done := map[string]bool{}
	for _, s := range steps {
		dir := path.Dir(s.Dst())
		if done[dir] {
			continue
		}
		done[dir] = true
		if err := p.flush(ctx, s.To, dir); err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
			return err
		}
	}
	return nil
}

func (p *Plan) flush(ctx context.Context, in *Dir, dir string) error {
	if !p.Durable {
		return nil
	}
	if err := in.Flush(ctx, dir, nil); !errors.Is(err, fs.ErrPermission) { // the user may only be allowed to write there
		return err
	}
	return nil
}

// InWritable calls change, which modifies the step's parent directory, unless this is a dry run. If permission is
// denied, it calls Unlock and retries, because an earlier or concurrent run may have made the directory read-only.
func (p *Plan) InWritable(ctx context.Context, s *Step, change func() error) error {
	if p.DryRun {
		return nil
	}
	err := change()
	for tries := 0; tries < 3 && errors.Is(err, syscall.EACCES) && !IsUnreadable(err); tries++ {
		p.Unlock(ctx, s.Parent)
		err = change()
	}
	return err
}

// Unlock makes a directory writable for its owner until Finish. It ignores errors, because the following changes
// report them. dir may be nil.
func (p *Plan) Unlock(ctx context.Context, dir *Step) {
	if dir == nil {
		return
	}
	now, err := dir.To.Lstat(ctx, dir.Dst())
	if errors.Is(err, syscall.EACCES) {
		p.Unlock(ctx, dir.Parent)
		now, err = dir.To.Lstat(ctx, dir.Dst())
	}
	isCopy := !dir.Passive || p.LeavesDirs && dir.Want.Mode&0o200 == 0 // otherwise the user has made it read-only
	if mode := now.Mode &^ attr.TypeMask; err == nil && isCopy && now.IsDir() && mode&0o700 != 0o700 &&
		dir.To.Setattr(ctx, dir.Dst(), attr.SetAttr{Mode: new(mode | 0o700)}) == nil {
		p.unlocked.Store(dir, mode)
	}
}

// lockAgain undoes Unlock.
func (p *Plan) lockAgain(ctx context.Context) {
	var all []*Step
	for dir := range p.unlocked.Range {
		all = append(all, dir.(*Step))
	}
	for _, s := range slices.Backward(slices.Concat(levels(all)...)) {
		if mode, _ := p.unlocked.LoadAndDelete(s); !s.Gone {
			late, cancel := ToCleanUp(ctx, CleanUpTime)
			if err := s.To.Setattr(late, s.Dst(), attr.SetAttr{Mode: new(mode.(uint32))}); err != nil && !access.IsMissing(err) {
				p.Done(ctx, s, err)
			}
			cancel()
		}
	}
}

// CleanUpTime is enough for a cleanup that moves no data.
const CleanUpTime = 5 * time.Second

// ToCleanUp returns a context for a cleanup that must run even after an interrupt. It then has a timeout, because the
// cluster may not answer.
func ToCleanUp(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(context.WithoutCancel(ctx), timeout)
}
