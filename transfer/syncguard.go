package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs"
	"rfs/internal/hashtree"
	"rfs/internal/pause"
	"rfs/internal/random"
	"rfs/internal/reconcile"
	"rfs/internal/tree/access"
)

// checkApart refuses a path, which need not exist, that is inside a side. The copy would never end, or would remove its source.
// It also sees through two ways to one cluster, on which a directory has the same number and times.
func (r *syncRun) checkApart(ctx context.Context, inner hashtree.Location, outer *side) error {
	var below access.Facts
	for at, missing := inner.Path, 0; outer != nil && outer.files != nil; {
		v, err := access.OpenVolume(ctx, filesOf(inner), at, true)
		if access.IsMissing(err) && !below.Exists() && missing < 2 { // a sync makes up to two directories
			at, _ = splitPath(at)
			missing++
			continue
		} else if err != nil {
			break
		}
		here, err := v.Lstat(ctx, ".")
		v.Close()
		top, topErr := outer.files.Lstat(ctx, ".")
		if err != nil || topErr != nil || here.ID == below.ID {
			break
		}
		if here.ID.Ino == top.ID.Ino && (here.ID.Dev == top.ID.Dev && here.ID.Dev != 0 || here.Ctime == top.Ctime && here.Mtime == top.Mtime) {
			return fmt.Errorf("%v is inside %v: name directories that are apart: %w", inner, outer.Location, rfs.ErrInvalid)
		}
		below, at = here, at+"/.."
	}
	return nil //nolint:nilerr // a directory that cannot be read is no side
}

// checkNotEmpty keeps an empty source, such as a mount point without its mount, from emptying the destination.
func (r *syncRun) checkNotEmpty(ctx context.Context, from, to *side) error {
	if !r.Delete || r.Force {
		return nil
	}
	if all, err := from.List(ctx, nil); err != nil || slices.ContainsFunc(all, isVersion) {
		return err
	}
	if all, err := to.List(ctx, nil); err != nil || !slices.ContainsFunc(all, isVersion) {
		return err
	}
	return fmt.Errorf("%v is empty, so all in %v would be removed: is it mounted? --force goes on", from.Location, to.Location)
}

func isVersion(e hashtree.Entry) bool { return !reconcile.IsPart(e.Name) }

// lock waits until it has the locks of a name in some sides. It never waits with one of them, so that the syncs of a ring of sites cannot block each other.
func (r *syncRun) lock(ctx context.Context, name string, sides ...*side) error {
	for i, said := 0, false; i < len(sides) && !r.DryRun; {
		unlock, err := sides[i].files.Lock(ctx, name)
		if err == nil {
			r.unlocks, i = append(r.unlocks, unlock), i+1
			continue
		} else if !errors.Is(err, rfs.ErrWouldBlock) {
			return fmt.Errorf("lock %v: %w", sides[i].Location, plainError(err))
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
