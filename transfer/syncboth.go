package transfer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"rfs/internal/base/parallel"
	"rfs/internal/base/random"
	"rfs/internal/tree/access"
	"rfs/internal/tree/hashtree"
	"rfs/internal/tree/reconcile"
	"rfs/raftmeta/attr"
	"rfs/transfer/internal/plan"
)

// A partner is one side of a two-way sync. Package reconcile decides what it should contain, and a mirror makes the
// changes.
type partner struct {
	*side
	state    *reconcile.State
	name     string          // the name under which the other side's state lists this side
	uid, gid uint32          // the owner of the state file, which root preserves
	lost     []hashtree.Path // the paths that the scan could not read
}

func (r *syncRun) bothWays(ctx context.Context) error {
	both, err := r.openPartners(ctx)
	if err != nil {
		return err
	}
	had := [2]int{both[0].weigh(ctx), both[1].weigh(ctx)}
	if err := r.scan(ctx, both[:], true); err != nil {
		return err
	}
	for i, p := range both {
		if p.weigh(ctx) < min(had[i], both[1-i].weigh(ctx)) && !r.Force {
			return fmt.Errorf("%v has been emptied: --force removes its files from %v, too. To get them back instead, remove its %s and give --force", p.Location, both[1-i].Location, reconcile.File)
		}
	}
	if err := r.merge(ctx, both); err != nil {
		return err
	}
	// Save before changing anything, so that the next run can tell the sync's changes from the users'.
	if err := r.save(ctx, both); err != nil {
		return err
	}
	var changed []*partner
	for i, to := range slices.Backward(both[:]) {
		before := r.result
		if err := r.mirrorTo(ctx, to, both[1-i]); err != nil {
			return err
		} else if r.result != before {
			changed = append(changed, to)
		}
	}
	if r.DryRun {
		return nil
	}
	if err := r.scan(ctx, changed, false); err != nil {
		return err
	}
	for _, p := range both {
		if !slices.Contains(changed, p) {
			p.state.Update(p.state.Unchanged())
		}
	}
	return r.save(ctx, both)
}

// weigh returns the most significant file type in the last scan, ignoring the names that are now excluded.
func (p *partner) weigh(ctx context.Context) int { return weigh(ctx, p.Showing(p.state.Has), nil) }

// openPartners opens and locks both sides, and reads their states.
func (r *syncRun) openPartners(ctx context.Context) (both [2]*partner, err error) {
	locations := [2]access.Location{r.From, r.To}
	for i, at := range locations {
		both[i] = &partner{name: nameOf(at)}
		if both[i].side, err = r.open(ctx, at, ""); err != nil && (!access.IsMissing(err) || i == 1 && both[0].side == nil) {
			return both, err
		}
	}
	if err := cmp.Or(r.checkApart(ctx, locations[0], both[1].side), r.checkApart(ctx, locations[1], both[0].side)); err != nil {
		return both, err
	}
	if err := r.checkMounted(ctx, both); err != nil { // check before creating anything there
		return both, err
	}
	for i, p := range both {
		if p.side == nil {
			if p.side, err = r.makeTop(ctx, locations[i], both[1-i].files.ModeWithoutACL(ctx, ".", both[1-i].Top.Mode)); err != nil {
				return both, err
			}
		}
	}
	if err := r.lock(ctx, reconcile.LockFile, both[0].side, both[1].side); err != nil {
		return both, err
	}
	history := new(reconcile.History)
	for i, p := range both {
		if err := p.load(ctx, history); err != nil {
			return both, err
		}
		if name := both[1-i].name; !slices.Contains(p.state.Partners, name) {
			p.state.Partners = append(p.state.Partners, name)
		}
	}
	return both, nil
}

// checkMounted refuses a side that has no state file although the other side has synced with it before. Its file
// system is probably not mounted.
func (r *syncRun) checkMounted(ctx context.Context, both [2]*partner) error {
	for i, p := range both {
		other := both[1-i]
		if r.Force || other.side == nil {
			continue
		} else if p.side != nil {
			if _, err := p.files.Lstat(ctx, reconcile.File); !access.IsMissing(err) {
				continue
			}
		}
		if err := other.load(ctx, new(reconcile.History)); err != nil {
			return err
		} else if slices.Contains(other.state.Partners, p.name) {
			return fmt.Errorf("%v was synced with %v before, and has no %s now: is it mounted? --force fills it again", [2]access.Location{r.From, r.To}[i], other.Location, reconcile.File)
		}
	}
	return nil
}

func nameOf(at access.Location) string {
	if abs, err := filepath.Abs(at.Path); err == nil {
		at.Path = abs
	}
	return at.String()
}

func (p *partner) statePath() string { return p.Below(hashtree.Path{reconcile.File}).String() }

func (p *partner) load(ctx context.Context, history *reconcile.History) error {
	if p.state, p.uid, p.gid = history.NewState(), p.Top.UID, p.Top.GID; p.files.Volume == nil {
		return nil
	}
	f, err := p.files.Lstat(ctx, reconcile.File)
	if access.IsMissing(err) {
		return nil
	}
	var b []byte
	if p.uid, p.gid = f.UID, f.GID; err == nil {
		b, err = readAll(ctx, p.files, reconcile.File)
	}
	if err == nil {
		p.state, err = history.Decode(b)
	}
	switch {
	case errors.Is(err, reconcile.ErrDamaged):
		return fmt.Errorf("%s: %w: remove it and give --force. No file is lost by that, and those removed since the last sync come back", p.statePath(), err)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Errorf("%s: %w: it belongs to user %d, so sync as that user or as root", p.statePath(), plan.Plain(err), f.UID)
	case err != nil:
		return fmt.Errorf("%s: %w", p.statePath(), plan.Plain(err))
	}
	return nil
}

// mostState is the maximum size of a state file, enough for about 50 million names.
const mostState = 4 << 30

func readAll(ctx context.Context, v access.Volume, name string) (b []byte, _ error) {
	f, err := v.Open(ctx, name)
	if err != nil {
		return nil, err
	}
	defer f.Close(ctx)
	for n := -1; n != 0 && err == nil && int64(len(b)) < mostState; b = b[:len(b)+n] {
		b = slices.Grow(b, max(len(b), 64<<10))
		n, err = f.ReadAt(ctx, b[len(b):cap(b)], int64(len(b)))
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return b, err
}

// save writes the state files. It first makes the files that they describe durable, because a file that a power
// failure loses would otherwise look like a user's removal.
func (r *syncRun) save(ctx context.Context, both [2]*partner) error {
	if r.DryRun {
		return nil
	}
	return parallel.Each(both[:], 2, func(p *partner) error {
		part := fmt.Sprintf("%s%016x", reconcile.PartPrefix, random.Uint64())
		out, err := p.files.Create(ctx, part)
		if err == nil {
			_, err = out.WriteAt(ctx, p.state.Encode(), 0)
			err = cmp.Or(err, out.Sync(ctx), syncAll(out), out.Close(ctx))
		}
		for _, name := range []string{part, reconcile.LockFile} {
			if err == nil && access.KeepsOwners() {
				// On failure root stays the owner.
				_ = p.files.Setattr(ctx, name, attr.SetAttr{UID: &p.uid, GID: &p.gid})
			}
		}
		if err == nil {
			err = p.files.Rename(ctx, part, reconcile.File)
		}
		if err == nil {
			err = p.files.Flush(ctx, ".", nil)
		}
		if err != nil {
			_ = p.files.Remove(ctx, part, false) // if this fails, the next run removes it
			return fmt.Errorf("%s: %w", p.statePath(), plan.Plain(err))
		}
		return nil
	})
}

// syncAll flushes the local file system that contains f. On rfs, the scan's hashing has already made everything
// durable.
func syncAll(f access.File) error {
	if local, ok := f.(access.MountedFile); ok {
		return unix.Syncfs(int(local.F.Fd()))
	}
	return nil
}

// scan brings the states of the sides up to date. If report is true, it reports unreadable names.
func (r *syncRun) scan(ctx context.Context, sides []*partner, report bool) error {
	found := make([]reconcile.Scan, len(sides))
	err := parallel.For(len(sides), 2, func(i int) (err error) {
		p := sides[i]
		found[i], err = (&reconcile.Scanner{Tree: p.Tree, Skip: r.skip, Unmounted: r.Force, Spare: r.dirs, Failed: func(at hashtree.Path, err error) {
			r.mu.Lock()
			p.lost = append(p.lost, at)
			r.mu.Unlock()
			if report {
				r.report(ctx, SyncChange{Change: Change{Path: p.Below(at).String(), Err: plan.Plain(err)}})
			}
		}}).Scan(ctx, p.state)
		return err
	})
	if err = cmp.Or(ctx.Err(), err); err != nil {
		return err
	}
	for i, p := range sides {
		p.state.Update(found[i])
	}
	return nil
}

// merge decides what each side should contain. It first renames one version of each conflicting file.
func (r *syncRun) merge(ctx context.Context, both [2]*partner) error {
	var changed []*partner
	for _, c := range reconcile.Merge(both[0].state, both[1].state) {
		p, old, aside := both[c.Side], c.Dir.With(c.Entry.Name), c.Dir.With(c.Aside)
		if r.isSkipped(old) {
			continue
		}
		var err error
		if !r.DryRun {
			if err = cmp.Or(p.files.CheckUnchanged(ctx, old.String(), factsOf(c.Entry)), p.files.CheckUnchanged(ctx, aside.String(), access.Facts{})); err == nil {
				err = p.files.Rename(ctx, old.String(), aside.String())
			}
		}
		if err != nil {
			r.report(ctx, SyncChange{Change: Change{Path: p.Below(old).String(), Mode: c.Entry.Mode, Err: fmt.Errorf("both sides have changed it: %w: sync again", plan.Plain(err))}})
			continue
		}
		r.report(ctx, SyncChange{Change{Path: p.Below(aside).String(), Action: actConflict, Mode: c.Entry.Mode, Size: c.Entry.Size}, p.Below(old).String()})
		if !r.DryRun && !slices.Contains(changed, p) {
			changed = append(changed, p)
		}
	}
	if len(changed) == 0 {
		return nil
	}
	if err := r.scan(ctx, changed, false); err != nil {
		return err
	}
	reconcile.Merge(both[0].state, both[1].state) // any new conflict is left for the next run
	return nil
}

// isSkipped reports whether a file, or a directory above it, is excluded.
func (r *syncRun) isSkipped(at hashtree.Path) bool {
	for n := range at {
		if r.skip(at[:n+1], n+1 < len(at)) {
			return true
		}
	}
	return false
}

// mirrorTo changes one side to match the merged tree. It copies missing files from the same paths on the other side,
// and leaves alone any name that either side could not read.
func (r *syncRun) mirrorTo(ctx context.Context, to, from *partner) error {
	lost := map[string]bool{}
	for _, at := range slices.Concat(to.lost, from.lost) {
		lost[at.String()] = true
	}
	showing := func(p *partner, list func(hashtree.Path) []hashtree.Entry) *side {
		return &side{files: p.files, skippedIn: p.skippedIn, Tree: p.Showing(func(dir hashtree.Path) []hashtree.Entry {
			return slices.DeleteFunc(list(dir), func(e hashtree.Entry) bool { return len(lost) > 0 && lost[dir.With(e.Name).String()] })
		})}
	}
	src, dst := showing(from, to.state.Wants), showing(to, to.state.Has)
	return r.mirrorAll(ctx, []*source{{mirror: &mirror{syncRun: r, src: src, dst: dst}}})
}
