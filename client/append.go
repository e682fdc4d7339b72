package client

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/work"
	"rfs/internal/base/pause"
	"rfs/internal/grant"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The size of a file grows after the bytes of an append are there, so that a reader never gets zeros in their place, and an append that does not
// finish leaves no hole. Appends therefore take turns:
//
//	in one client         they hold appends.turn
//	a file of its own     the end is the size known here; a recall waits for the append
//	others only read it   the same, with a range lease of all bytes from the end on
//	others write it       the client holds the file's lock for appends (attr.Appender) until the metadata service has the new size
//
// Before the cluster has version 3, older clients take no such lock. The service then makes the file longer first.

// appends is the state of a file's appends in this client.
type appends struct {
	turn *semaphore.Weighted // held during an append

	// The inode's mu guards these.
	placing bool          // an append relies on a lease
	placed  chan struct{} // closed when placing ends; nil if no recall waits for that
	leased  bool          // no other client had the file open for writing when this one last got a lease of the end
	crowded bool          // other clients had it open for writing at the last append
	yield   grant.Pause   // begins when a lease of the end is recalled
}

// recalled notes that the client gives its range leases back.
func (a *appends) recalled(now time.Time) {
	if a.leased {
		a.yield.Adapt(now)
		a.yield.Begin(now)
	}
}

// append writes p at the end of the file.
func (f *File) append(ctx context.Context, p []byte) (off int64, n int, err error) {
	ino := f.ino
	if err := ino.checkEnd(ctx, true); err != nil {
		return 0, 0, err
	}
	if err := work.Acquire(ctx, ino.appends.turn, 1); err != nil {
		return 0, 0, err
	}
	off, n, err = f.appendAt(ctx, p, ino.ownEnd)
	if errors.Is(err, errShared) {
		if err = ino.leaseEnd(ctx); err == nil {
			off, n, err = f.appendAt(ctx, p, ino.ownEnd)
		}
	}
	switch {
	case !errors.Is(err, errShared):
		ino.endPlacing()
	case ino.fs.Map().Has(placement.Version3):
		return f.appendShared(ctx, p)
	default:
		off, n, err = f.appendAt(ctx, p, func(ctx context.Context) (fileEnd, error) {
			off, err := ino.reserveEnd(ctx, int64(len(p)))
			return fileEnd{off, noLease}, err
		})
	}
	ino.appends.turn.Release(1)
	return off, n, err
}

// A fileEnd is the place of an append.
type fileEnd struct {
	off     int64
	returns uint64 // grant.Holder.Returns when a lease covered it, or noLease
}

// appendAt writes p at the place that end returns.
func (f *File) appendAt(ctx context.Context, p []byte, end func(context.Context) (fileEnd, error)) (off int64, n int, err error) {
	ino := f.ino
	placed := false
	n, err = ino.betweenTruncations(ctx, func(from int64) (n int, _ int64, err error) {
		if err = ino.buffers.Admit(ctx); err != nil {
			return 0, off, err
		}
		g := growth{appended: int64(len(p))}
		if placed {
			g = growth{end: off + int64(len(p))}
		}
		grown, err := ino.mayAdd(ctx, g)
		if err != nil {
			return 0, off, err
		}
		defer grown()
		defer ino.endPlacing()
		at := fileEnd{off, noLease}
		if placed {
			_, err = ino.useRange(ctx, nil, off, off+int64(len(p)))
		} else {
			at, err = end(ctx)
		}
		if off = at.off; err != nil {
			return 0, off, err
		}
		w := f.writer()
		placed, w.returns, w.of = true, at.returns, &appending
		return w.writeFrom(ctx, p, off, from)
	})
	return off, n, err
}

// noLease is a count of grant.Holder.Returns that no file has: a write to a shared file then waits for the targets, whatever ranges the client has.
const noLease = math.MaxUint64

var errShared = errors.New("other clients use the file")

// ownEnd returns the end of a file whose size no other client can change without a recall. It stays so until endPlacing.
func (ino *inode) ownEnd(context.Context) (fileEnd, error) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if !ino.Alone() && !(ino.appends.leased && ino.ranges.Covers(ino.size.now, math.MaxInt64)) {
		return fileEnd{}, errShared
	}
	ino.appends.placing = true
	return fileEnd{ino.size.now, ino.lease.Returns}, nil
}

// leaseEnd asks for a lease of all bytes from the end of a shared file on, if that may serve ownEnd. The caller has the turn.
//
// A lease does not stop the writes that other clients have begun without one. So it counts only if no other client has the file open for
// writing after the grant.
func (ino *inode) leaseEnd(ctx context.Context) error {
	fs := ino.fs
	ino.mu.Lock()
	ino.appends.leased = false
	ask := ino.sharesRanges() && !fs.cfg.NoCache && fs.Map().Has(placement.Version3) && !ino.appends.crowded && !ino.lease.WritesThrough(time.Now())
	use := attr.RangeUse{Range: attr.Range{From: ino.size.now, To: math.MaxInt64}, Write: true, Returned: ino.lease.Returned}
	yield := ino.appends.yield
	ino.mu.Unlock()
	if !ask {
		return nil
	}
	ctx, done := fs.work.Call(ctx)
	defer done()
	// The last lease ends first. Else the leader would join the two, and a reader that waits for the old one would recall the new one, too.
	if err := cmp.Or(ino.flushAll(ctx), ino.commitAttr(ctx)); err != nil {
		return err
	}
	if err := work.Pause(ctx, yield.Left(time.Now()), nil); err != nil {
		return err
	}
	if _, err := ino.askRange(ctx, use); err != nil {
		return err
	}
	a, err := ino.refresh(ctx)
	if err != nil {
		return err
	}
	ino.mu.Lock()
	ino.appends.leased, ino.appends.crowded = !a.Writers, a.Writers
	ino.mu.Unlock()
	return ino.mayBeTorn()
}

func (ino *inode) endPlacing() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.appends.placed != nil {
		close(ino.appends.placed)
	}
	ino.appends.placing, ino.appends.placed = false, nil
}

// awaitPlaced waits for an append that began before the lease was recalled.
func (ino *inode) awaitPlaced(ctx context.Context) (err error) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	for a := &ino.appends; a.placing && err == nil; {
		if a.placed == nil {
			a.placed = make(chan struct{})
		}
		err = pause.Unlocked(ctx, &ino.mu, a.placed)
	}
	return err
}

// appendShared appends under the file's lock for appends, and ends the turn. Bytes that are on their way would land on those of the next append. So the
// append goes on when its caller gives up, with a copy of p.
func (f *File) appendShared(ctx context.Context, p []byte) (int64, int, error) {
	ino := f.ino
	fs := ino.fs
	ctx, done := fs.work.Call(ctx)
	defer done()
	locked := ino.lockAppends(ctx)
	var off int64
	var n int
	var err error
	appended := make(chan struct{})
	p = slices.Clone(p)
	ino.mu.Lock()
	ino.lease.BeginUse()
	ino.mu.Unlock()
	go func() {
		defer ino.appends.turn.Release(1)
		defer ino.endUse()
		if err = locked; err == nil {
			off, n, err = f.appendAt(fs.ctx, p, ino.sharedEnd)
		}
		close(appended)
		if err != nil {
			_ = ino.buffers.Flush(fs.ctx) // the handle reports what is refused
		}
		ino.unlockAppends()
	}()
	if err := pause.Await(ctx, appended); err != nil {
		return 0, 0, err
	}
	return off, n, err
}

// lockAppends takes the file's lock for appends. The caller has the turn, and calls unlockAppends also after an error.
func (ino *inode) lockAppends(ctx context.Context) error {
	return ino.fs.meta.Lock(ctx, ino.id, attr.LockSpec{Owner: attr.Appender, Flock: true, Type: attr.WriteLock}, true)
}

func (ino *inode) unlockAppends() { ino.unlock(attr.LockSpec{Owner: attr.Appender, Flock: true}) }

// unlock releases a lock of the client itself, however long the service is away.
func (ino *inode) unlock(spec attr.LockSpec) {
	fs := ino.fs
	spec.Type = attr.Unlock
	for errors.Is(fs.meta.Lock(fs.ctx, ino.id, spec, false), rfs.ErrUnavailable) && fs.ctx.Err() == nil { // a soft client's timeout
	}
}

// sharedEnd returns the end of a shared file, after all clients have written what they keep of it.
func (ino *inode) sharedEnd(ctx context.Context) (fileEnd, error) {
	if at, err := ino.ownEnd(ctx); err == nil { // the lease has come back
		return at, ino.mayBeTorn()
	}
	if !ino.fs.complete {
		a, err := ino.fs.Getattr(ctx, ino.id)
		return fileEnd{a.Size, noLease}, err
	}
	a, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Through: true})
	ino.mu.Lock()
	at := fileEnd{ino.size.now, noLease}
	ino.appends.crowded = a.Writers
	ino.mu.Unlock()
	return at, cmp.Or(err, ino.mayBeTorn())
}

// reserveEnd has the metadata service make the file n bytes longer, and returns where they begin.
func (ino *inode) reserveEnd(ctx context.Context, n int64) (off int64, err error) {
	ino.mu.Lock()
	behind := ino.size.reportedEdits < ino.size.leasedEdits || ino.size.unreportedEnd > 0 // the service does not know the end yet
	ino.mu.Unlock()
	if behind {
		err = ino.commitAttr(ctx)
	}
	for err == nil {
		off, err = ino.fs.meta.ReserveAppend(ctx, ino.id, n)
		if !errors.Is(err, rfs.ErrWouldBlock) {
			break
		}
		err = ino.writeThrough(ctx)
	}
	if err != nil {
		return 0, err
	}
	ino.mu.Lock()
	ino.grow(off + n)
	ino.mu.Unlock()
	_, err = ino.useRange(ctx, nil, off, off+n)
	return off, err
}
