package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// truncate sets the size, and the other attributes of set. The file must be open for writing, so that the leases of other clients are
// recalled; else it fails with ErrClosed.
//
// Where no byte can be past the new size, it only reports that to the metadata service.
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
	if err := ino.fits(size, 0); err != nil {
		return a, err
	}
	if torn, _, is := ino.tornNow(); is && size > torn.End { // the gaps would become holes
		if err := ino.cutTorn(ctx); err != nil {
			return a, err
		}
	}
	defer ino.awaitCut(ctx)
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := work.Acquire(ctx, ino.io, alone); err != nil {
		return a, err
	}
	defer ino.io.Release(alone)
	for {
		ino.mu.Lock()
		open := ino.writers > 0
		clean := ino.cache == attr.CacheReadWrite && size >= max(ino.size, ino.zerosFrom) && ino.cutOff.Load() == nothingCutOff && ino.fs.leaseHolds()
		ino.mu.Unlock()
		if !open {
			return a, ErrClosed
		}
		if size > 0 {
			if err := ino.unpack(ctx); err != nil {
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
	defer ino.resumeRetries()
	if err := ino.suspendRetries(ctx); err != nil {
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
		ino.cutOff.Store(min(ino.cutOff.Load(), size))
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

// suspendRetries writes all dirty bytes. Refused ones are not tried again until resumeRetries. io is held alone.
func (ino *inode) suspendRetries(ctx context.Context) error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.buffers.Suspend(ctx)
}

func (ino *inode) resumeRetries() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.buffers.Resume()
}

// cut drops what this client has of the bytes from off to end, which are about to be zeros. io is held alone.
func (ino *inode) cut(off, end int64) {
	ino.stripes.DropCopies()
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
	end, grant, shared := max(ino.size, ino.zerosFrom), ino.grant, ino.cache != attr.CacheReadWrite
	ino.mu.Unlock()
	ask := ino.fs.meta.GetattrLazy
	if shared { // programs may have read bytes of writes under way: the service asks the writers for their highest tags
		ask = ino.fs.Getattr
	}
	now, err := ask(ctx, ino.id)
	return max(end, now.Size), func() bool {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		return !shared && ino.grant == grant && ino.fs.leaseHolds() && !now.Writers && len(now.Trims) == 0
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
	if ino.cache == attr.CacheReadWrite { // no other client sets the size, and an answer from a delegated directory may have an old Change
		a.Change, ino.size = max(a.Change, ino.newestChange), a.Size
	}
	ino.adopt(a)
	ino.buffers.Invalidate()
}

// extend makes the file at least size bytes long.
func (ino *inode) extend(ctx context.Context, size int64) error {
	ino.mu.Lock()
	if size <= ino.size && ino.cache == attr.CacheReadWrite {
		ino.mu.Unlock()
		return nil
	}
	ino.mu.Unlock()
	if err := ino.fits(size, 0); err != nil {
		return err
	}
	_, err := ino.betweenTruncations(ctx, func(int64) (int, int64, error) {
		done, err := ino.mayGrow(ctx, size)
		if err != nil {
			return 0, size, err
		}
		defer done()
		ino.mu.Lock()
		ino.grow(size)
		ino.mu.Unlock()
		return 0, size, ino.commitAttr(ctx)
	})
	return err
}

// The metadata service records a truncation until a client reports that it is finished. That may be another client, if the first
// one gave up or died, and may be long after. Until then no write past the new size returns, on any client, so that none is
// cut off later:
//
//	hear                  each answer of the service names the file's unfinished truncations
//	enter                 a client finishes those that it knows of before it writes
//	betweenTruncations    a client repeats a write if it hears of a truncation meanwhile
//	forget                before the service drops the record it asks all writers for the size, so that each hears of the truncation

// nothingCutOff is inode.cutOff while no unfinished truncation is known.
const nothingCutOff = math.MaxInt64

// betweenTruncations calls write with io held. Write returns how many bytes are written, and the least end of the file after that.
// If this client hears of a truncation below that end meanwhile, the bytes past it may be cut off. It then finishes the truncation, and
// calls write again with the offset from which on bytes may be missing. Other clients may have written over those before it.
//
// If there is no room in a quota for that, the truncation came after the service had heard of the written bytes, and has cut them all off.
func (ino *inode) betweenTruncations(ctx context.Context, write func(from int64) (n int, end int64, err error)) (int, error) {
	from, heard := int64(0), uint64(0)
	for written, again := 0, false; ; again = true {
		if err := ino.enter(ctx); err != nil {
			return 0, err
		}
		if again {
			from, heard = ino.cutSince(heard)
		} else {
			heard = ino.cutCount.Load()
		}
		n, end, err := 0, int64(0), ino.unpack(ctx)
		if err == nil {
			n, end, err = write(from)
		}
		cut := ino.cutOff.Load() < end // while io is held: the truncation is finished with io held alone
		ino.io.Release(1)
		if again && errors.Is(err, rfs.ErrQuota) {
			return written, nil
		}
		if !cut || n == 0 && err != nil {
			return n, err
		}
		written = n
	}
}

// written returns how many bytes of n at off are before from.
func written(off int64, n int, from int64) int { return int(min(max(from-off, 0), int64(n))) }

// enter takes io for a write. It first finishes the truncations that this client knows of: otherwise truncated bytes would come back
// between the new end and the written bytes past it.
func (ino *inode) enter(ctx context.Context) error {
	for {
		if err := work.Acquire(ctx, ino.io, 1); err != nil {
			return err
		}
		if ino.cutOff.Load() == nothingCutOff {
			return nil
		}
		ino.io.Release(1)
		if err := ino.finishTruncations(ctx); err != nil {
			return err
		}
	}
}

// writing reports whether a write is under way that other clients' truncations can cut off.
func (ino *inode) writing() bool {
	if ino.io.TryAcquire(alone) {
		ino.io.Release(alone)
		return false
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.cache != attr.CacheReadWrite
}

// hear notes the unfinished truncations that the metadata service names. mu is held.
func (ino *inode) hear(a *attr.Attr) {
	if a.Change <= ino.finished {
		return
	}
	for _, t := range a.Trims {
		ino.heard, ino.filled.run = max(ino.heard, a.Change), attr.Run{}
		ino.cutOff.Store(min(ino.cutOff.Load(), t.Size))
		n := ino.cutCount.Load()
		ino.cuts[n%uint64(len(ino.cuts))] = t.Size
		ino.cutCount.Store(n + 1)
	}
}

// cutSince returns the least size of the truncations that the client has heard of since cutCount was n, or 0 if these were too many, and what
// cutCount is.
func (ino *inode) cutSince(n uint64) (least int64, now uint64) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	now = ino.cutCount.Load()
	if now-n > uint64(len(ino.cuts)) {
		return 0, now
	}
	for least = nothingCutOff; n < now; n++ {
		least = min(least, ino.cuts[n%uint64(len(ino.cuts))])
	}
	return least, now
}

// finishTruncations carries out the truncations that the service has recorded.
func (ino *inode) finishTruncations(ctx context.Context) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := work.Acquire(ctx, ino.io, alone); err != nil {
		return err
	}
	defer ino.io.Release(alone)
	if ino.cutOff.Load() == nothingCutOff {
		return nil
	}
	if err := ino.commitAttr(ctx); err != nil {
		return err
	}
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	if err != nil {
		return err
	}
	ino.adoptCut(&a)
	ino.learnPlace(&a)
	return ino.carryOut(ctx, &a, math.MaxInt64)
}

// carryOut carries out the truncations in a, and has the service drop their records. No byte was written past reach. io is held alone.
func (ino *inode) carryOut(ctx context.Context, a *attr.Attr, reach int64) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := ino.stripes.Trim(ctx, a.Trims, reach, ino.recorded); err != nil {
		return err
	}
	if err := ino.forget(ctx, a.Trims); err != nil {
		return fmt.Errorf("truncate %v: %w", ino.id, err)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.buffers.Invalidate() // bytes that were read ahead may be cut off
	if ino.finished = max(ino.finished, a.Change); ino.heard <= ino.finished {
		ino.cutOff.Store(nothingCutOff)
	}
	return nil
}

// forget has the metadata service drop the records of finished truncations. The other writers of the file hear of them before that:
// the zeros may have covered their writes under way.
func (ino *inode) forget(ctx context.Context, trims []attr.Trim) error {
	if len(trims) == 0 {
		return nil
	}
	ino.mu.Lock()
	shared := ino.cache != attr.CacheReadWrite
	ino.mu.Unlock()
	if shared {
		if _, err := ino.fs.meta.Getattr(ctx, ino.id); err != nil {
			return err
		}
	}
	for _, t := range trims {
		if err := ino.fs.meta.TrimDone(ctx, ino.id, t.Tag); err != nil {
			return err
		}
		ino.mu.Lock()
		ino.zerosFrom = min(ino.zerosFrom, t.Size)
		ino.mu.Unlock()
	}
	return nil
}

// recorded reports whether the service still has the record of the truncation with the tag.
func (ino *inode) recorded(ctx context.Context, tag rfs.Tag) (bool, error) {
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	return slices.ContainsFunc(a.Trims, func(t attr.Trim) bool { return t.Tag == tag }), err
}

// punch makes n bytes from off read as zeros.
func (ino *inode) punch(ctx context.Context, off, n int64) error {
	if err := ino.cutTorn(ctx); err != nil {
		return err
	}
	defer ino.awaitCut(ctx)
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := work.Acquire(ctx, ino.io, alone); err != nil {
		return err
	}
	defer ino.io.Release(alone)
	if err := ino.unpack(ctx); err != nil {
		return err
	}
	defer ino.resumeRetries()
	if err := ino.suspendRetries(ctx); err != nil {
		return err
	}
	ino.mu.Lock()
	size, shared := ino.size, ino.cache != attr.CacheReadWrite
	ino.mu.Unlock()
	if shared {
		if err := ino.writeThrough(ctx); err != nil {
			return err
		}
		a, err := ino.fs.Getattr(ctx, ino.id)
		if err != nil {
			return err
		}
		size = a.Size
	}
	for end := min(off+n, size); off < end; {
		stripe, in := ino.layout.Stripe(off)
		m := min(end-off, ino.layout.StripeSize()-in)
		if err := ino.stripes.Zero(ctx, stripe, in, m); err != nil {
			return fmt.Errorf("punch %v: %w", ino.id, err)
		}
		ino.cut(off, off+m)
		off += m
	}
	ino.mu.Lock()
	ino.mtime = time.Now().UnixNano()
	ino.edits++
	ino.buffers.Invalidate()
	ino.mu.Unlock()
	return ino.commitAttr(ctx)
}
