// Package resize has the steps that set a file's size. The caller holds the file's gate exclusively.
//
//	CutBuffers   the bytes beyond the new size have never left the client
//	Empty        the session gives the file a new object
//	SetSize      the targets have no bytes beyond the new size, so only the service hears of it
//	Shrink       the service records the truncation, and then the targets carry it out
//
// Invariant: buffered bytes are dropped only when the truncation has taken effect, so one that is refused loses none.
package resize

import (
	"context"
	"errors"
	"math"

	"rfs"
	"rfs/raftmeta/attr"
)

// A Resizer sets the size of one file.
type Resizer struct {
	d Deps
}

// Init must be called before any other method.
func (rs *Resizer) Init(d Deps) { rs.d = d }

// CutsNothing reports whether the targets are known to have no bytes beyond size.
func (rs *Resizer) CutsNothing(size int64) bool {
	rs.d.Mu.Lock()
	defer rs.d.Mu.Unlock()
	return rs.d.Grants.Alone() && size >= max(rs.d.Size.Now(), rs.d.Blank.ZerosFrom()) &&
		!rs.d.Truncations.Unfinished() && rs.d.LeaseHolds()
}

// CutBuffers makes the file shorter if neither the targets nor the service know of a byte beyond size, and reports
// whether it has. Fortran truncates a file like that each time it has rewound it.
func (rs *Resizer) CutBuffers(size int64) bool {
	rs.d.Mu.Lock()
	defer rs.d.Mu.Unlock()
	if size >= rs.d.Size.Now() || size < max(rs.d.Size.Shown(), rs.d.Blank.ZerosFrom()) || !rs.d.File.WorksAlone() ||
		rs.d.Buffers.Stripes().Owed.Load() || rs.d.Truncations.Unfinished() || rs.d.Extents.Bytes > 0 {
		return false
	}
	// The dropped bytes still count as written. If no others stayed, fsck would miss the file's data.
	if _, inFlight := rs.d.Buffers.Count(); inFlight > 0 || !rs.d.Filled.HasBefore(size) || !rs.keepsEnd(size) {
		return false
	}
	rs.d.Buffers.Cut(size, math.MaxInt64)
	rs.d.Filled.Cut(size)
	rs.d.Size.CutUnshown(size)
	rs.d.File.Edit()
	return true
}

// keepsEnd reports whether the file would keep a size after its flush and this client's death. The service then takes the
// size from the last byte on the targets. Mu is held.
func (rs *Resizer) keepsEnd(size int64) bool {
	return size == rs.d.Size.Reported() || rs.d.Buffers.IsDirtyAt(size-1)
}

// Shrink truncates a file that may have bytes beyond the new size.
func (rs *Resizer) Shrink(ctx context.Context, size int64, set attr.SetAttr) (a attr.Attr, err error) {
	defer rs.d.Buffers.Resume()
	if err := rs.d.Buffers.Suspend(ctx); err != nil {
		return a, err
	}
	end, certain, err := rs.writtenEnd(ctx)
	if err != nil {
		return a, err
	}
	set.Tag = rs.d.Targets.Tag()
	if a, err = rs.SetSize(ctx, set); errors.Is(err, rfs.ErrQuota) || errors.Is(err, rfs.ErrWouldBlock) {
		return a, err
	} else if err != nil {
		rs.d.Mu.Lock() // the service may have recorded the truncation despite the error
		rs.d.Truncations.Suspect(size)
		rs.d.Mu.Unlock()
		return a, err
	}
	rs.d.File.DropBytes(size, math.MaxInt64)
	if size == 0 { // lost bytes do not matter any more
		rs.d.Mu.Lock()
		rs.d.Buffers.Lost.Unsynced = nil
		rs.d.Mu.Unlock()
	}
	reach := int64(math.MaxInt64)
	if certain() {
		reach = end
	}
	if err := rs.d.Gate.Trim(ctx, a, reach); err != nil {
		return a, err
	}
	a.Trims = nil
	return a, nil
}

// writtenEnd returns the end of all bytes that any client may have written. certain reports whether that end is still
// reliable: no other client could write the file meanwhile, and the service is not recovering the size after a
// writer's death.
func (rs *Resizer) writtenEnd(ctx context.Context) (end int64, certain func() bool, err error) {
	rs.d.Mu.Lock()
	end, grant, shared := max(rs.d.Size.Now(), rs.d.Blank.ZerosFrom()), rs.d.Grants.Number, !rs.d.Grants.Alone()
	rs.d.Mu.Unlock()
	ask := rs.d.Meta.GetattrLazy
	// Programs may already have read bytes of writes in flight, so make the service ask the writers for their highest
	// tags.
	if shared {
		ask = rs.d.Client.Getattr
	}
	now, err := ask(ctx, rs.d.ID)
	return max(end, now.Size), func() bool {
		rs.d.Mu.Lock()
		defer rs.d.Mu.Unlock()
		return !shared && rs.d.Grants.Number == grant && rs.d.LeaseHolds() && !now.Writers && len(now.Trims) == 0
	}, err
}

// SetSize reserves quota, and sends the new size to the metadata service.
func (rs *Resizer) SetSize(ctx context.Context, set attr.SetAttr) (attr.Attr, error) {
	done, err := rs.d.Quota.ReserveUpTo(ctx, *set.Size)
	if err != nil {
		return attr.Attr{}, err
	}
	defer done()
	if err := rs.d.Attrs.BeginTurn(ctx); err != nil {
		return attr.Attr{}, err
	}
	defer rs.d.Attrs.EndTurn()
	if set.Tag.IsZero() && !rs.CutsNothing(*set.Size) { // a recall waits for the turn, but may have come before
		return attr.Attr{}, rfs.ErrWouldBlock
	}
	unlock, err := rs.d.Unsharer.LockEnd(ctx, *set.Size)
	if err != nil {
		return attr.Attr{}, err
	}
	defer unlock()
	rs.d.Mu.Lock()
	rs.d.Size.Show(*set.Size)
	rs.d.Mu.Unlock()
	var told func(attr.Attr)
	set.Commit, told = rs.d.Attrs.BeginReport(false)
	a, err := rs.d.Meta.Setattr(ctx, rs.d.ID, set)
	if err != nil {
		return a, err
	}
	told(a)
	rs.d.Mu.Lock()
	defer rs.d.Mu.Unlock()
	return rs.d.File.AdoptTruncated(a), nil
}

// Empty gives a file that only this client uses a new object (session.Client.Overwrite). It returns false if the file
// has to be truncated through the service.
func (rs *Resizer) Empty(ctx context.Context) bool {
	rs.d.Mu.Lock()
	may := rs.d.File.WorksAlone()
	rs.d.Mu.Unlock()
	if !may || !rs.d.Deferred.WriteOwed(ctx) {
		return false
	}
	defer rs.d.Buffers.Resume()
	if rs.d.Buffers.Suspend(ctx) != nil || rs.d.Attrs.BeginTurn(ctx) != nil {
		return false
	}
	defer rs.d.Attrs.EndTurn()
	return rs.replaceObject(ctx) || rs.d.Meta.PrepareOverwrite(ctx, rs.d.ID) && rs.replaceObject(ctx)
}

// replaceObject is one try of Empty.
func (rs *Resizer) replaceObject(ctx context.Context) bool {
	rs.d.Mu.Lock()
	defer rs.d.Mu.Unlock()
	old := rs.d.Buffers.Stripes()
	if _, inFlight := rs.d.Buffers.Count(); inFlight > 0 || old.Owed.Load() || rs.d.Truncations.Unfinished() ||
		!rs.d.File.WorksAlone() {
		return false
	}
	a, ok := rs.d.Meta.EmptyFor(ctx, rs.d.ID, old.Stripes())
	if !ok {
		return false
	}
	rs.d.Buffers.Cut(0, math.MaxInt64)
	rs.d.Buffers.Lost.Unsynced = nil
	old.TakeTouched() // the old bytes need no SYNC any more
	_, mark := old.MarkUnsynced()
	old.Covered(mark)
	rs.d.File.Emptied(a.Shared)
	return true
}
