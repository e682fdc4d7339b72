package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// truncate sets the size, and the other attributes of set. The file must be open for writing, so that the leases of other clients are
// recalled; else it fails with ErrClosed.
//
// Where no byte can be past the new size, it only reports that to the metadata service. A file that this client alone
// uses is emptied by a new object (overwrite.go).
//
// To make the file shorter, it waits for all writes. The metadata service then
// records the new size and a tag above theirs, and the targets drop all bytes past the size
// with lower tags. A later write past the size finds
// zeros there. If this client gives up or dies between the steps, another one finishes
// the truncation before it writes past the size.
func (ino *inode) truncate(ctx context.Context, set attr.SetAttr) (a attr.Attr, err error) {
	size := *set.Size
	if size < 0 {
		return a, fmt.Errorf("truncate %v to %d: %w", ino.id, size, rfs.ErrInvalid)
	}
	if err := ino.beginChange(ctx, change{off: size, truncates: true}); err != nil {
		return a, err
	}
	defer ino.endUse()
	defer ino.awaitCut(ctx)
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := ino.acquire(ctx, alone); err != nil {
		return a, err
	}
	defer ino.io.Release(alone)
	for {
		ino.mu.Lock()
		open := ino.writers > 0
		clean := ino.Alone() && size >= max(ino.size.now, ino.blank.zerosFrom) && !ino.cuts.unfinished() && ino.fs.leaseHolds()
		ino.mu.Unlock()
		if !open {
			return a, ErrClosed
		}
		if size == 0 && !clean && ino.empty(ctx) {
			set.Size = nil
			return ino.fs.setattr(ctx, ino.id, set)
		}
		if size > 0 {
			if err := cmp.Or(ino.unpackToResize(ctx, size), ino.unshareEnd(ctx, size)); err != nil {
				return a, err
			}
		}
		if clean {
			a, err = ino.resize(ctx, set)
		} else if err = ino.writeThrough(ctx); err == nil {
			a, err = ino.cutTo(ctx, size, set)
		}
		if !errors.Is(err, rfs.ErrWouldBlock) { // else another client has a lease of a range by now
			return a, err
		}
	}
}

// cutTo truncates a file of which bytes may be past the new size. io is held alone.
func (ino *inode) cutTo(ctx context.Context, size int64, set attr.SetAttr) (a attr.Attr, err error) {
	defer ino.buffers.Resume()
	if err := ino.buffers.Suspend(ctx); err != nil {
		return a, err
	}
	end, certain, err := ino.writtenEnd(ctx)
	if err != nil {
		return a, err
	}
	set.Tag = ino.fs.targets.Tag()
	if a, err = ino.resize(ctx, set); errors.Is(err, rfs.ErrQuota) || errors.Is(err, rfs.ErrWouldBlock) {
		return a, err
	} else if err != nil {
		ino.mu.Lock() // the service may have recorded it
		ino.cuts.note(size)
		ino.mu.Unlock()
		return a, err
	}
	ino.cut(size, math.MaxInt64)
	if size == 0 { // lost bytes do not matter any more
		ino.mu.Lock()
		ino.buffers.Lost.Unsynced = nil
		ino.mu.Unlock()
	}
	reach := int64(math.MaxInt64)
	if certain() {
		reach = end
	}
	if err := ino.carryOut(ctx, &a, reach); err != nil {
		return a, err
	}
	a.Trims = nil
	return a, nil
}

// cut drops what this client has of the bytes from off to end, which are about to be zeros. io is held alone.
func (ino *inode) cut(off, end int64) {
	ino.stripes().DropCopies()
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if run := &ino.filled.run; off < run.Last && run.Last <= end {
		run.Last = 0
	}
	ino.buffers.Cut(off, end)
}

// writtenEnd returns the end of all bytes that any client may have written, and a function that reports whether that is certain. It is
// while no other client can write the file, and if no writer died whose bytes the service still looks for.
func (ino *inode) writtenEnd(ctx context.Context) (end int64, certain func() bool, err error) {
	ino.mu.Lock()
	end, grant, shared := max(ino.size.now, ino.blank.zerosFrom), ino.lease.Number, !ino.Alone()
	ino.mu.Unlock()
	ask := ino.fs.meta.GetattrLazy
	if shared { // programs may have read bytes of writes under way: the service asks the writers for their highest tags
		ask = ino.fs.Getattr
	}
	now, err := ask(ctx, ino.id)
	return max(end, now.Size), func() bool {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		return !shared && ino.lease.Number == grant && ino.fs.leaseHolds() && !now.Writers && len(now.Trims) == 0
	}, err
}

// resize reports the new size to the metadata service, if it fits the quotas.
func (ino *inode) resize(ctx context.Context, set attr.SetAttr) (attr.Attr, error) {
	done, err := ino.mayGrow(ctx, *set.Size)
	if err != nil {
		return attr.Attr{}, err
	}
	defer done()
	if err := work.Acquire(ctx, ino.reporting, 1); err != nil {
		return attr.Attr{}, err
	}
	defer ino.reporting.Release(1)
	unlock, err := ino.lockEnd(ctx, *set.Size)
	if err != nil {
		return attr.Attr{}, err
	}
	defer unlock()
	var told func(attr.Attr)
	set.Commit, told = ino.unreported()
	a, err := ino.fs.meta.Setattr(ctx, ino.id, set)
	if err != nil {
		return a, err
	}
	told(a)
	ino.adoptCut(&a)
	return a, nil
}

// adoptCut is adopt for a size that may be smaller. io is held alone, and the service knows all sizes up to here.
func (ino *inode) adoptCut(a *attr.Attr) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.Alone() { // no other client sets the size, and an answer from a delegated directory may have an old Change
		a.Change, ino.size.now = max(a.Change, ino.size.change), a.Size
	}
	ino.adopt(a)
	ino.buffers.Invalidate()
}
