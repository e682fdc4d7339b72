package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
)

// The metadata service records a truncation until a client reports that it is finished. That may be another client, if the first
// one gave up or died, and may be long after. Until then no write past the new size returns, on any client, so that none is
// cut off later:
//
//	hear                  each answer of the service names the file's unfinished truncations
//	enter                 a client finishes those that it knows of before it writes
//	betweenTruncations    a client repeats a write if it hears of a truncation meanwhile
//	forget                before the service drops the record it asks all writers for the size, so that each hears of the truncation

// cuts are the truncations of a file that the client has heard of. They change with the inode's mu held; from and count may be read without it.
type cuts struct {
	from  atomic.Int64  // from here on bytes may be left of unfinished truncations, or noCut
	count atomic.Uint64 // how often the client heard of an unfinished truncation
	sizes [8]int64      // of those that it heard of last, by count
	// heard is the newest Attr.Change that came with unfinished truncations; all up to finished are finished.
	heard, finished uint64
}

const noCut = math.MaxInt64

// unfinished reports whether the client knows of an unfinished truncation.
func (c *cuts) unfinished() bool { return c.from.Load() != noCut }

// any reports whether the client has known of a truncation since it opened the file.
func (c *cuts) any() bool { return c.count.Load() > 0 || c.unfinished() }

// note notes that bytes from size on may be left of a truncation.
func (c *cuts) note(size int64) { c.from.Store(min(c.from.Load(), size)) }

// hear notes the unfinished truncations that the metadata service names, and reports whether there are any.
func (c *cuts) hear(a *attr.Attr) bool {
	if a.Change <= c.finished {
		return false
	}
	for _, t := range a.Trims {
		c.heard = max(c.heard, a.Change)
		c.note(t.Size)
		c.sizes[c.count.Load()%uint64(len(c.sizes))] = t.Size
		c.count.Add(1)
	}
	return len(a.Trims) > 0
}

// since returns the least size of the truncations that the client has heard of since count was n, or 0 if these were too many.
func (c *cuts) since(n uint64) (least int64) {
	now := c.count.Load()
	if now-n > uint64(len(c.sizes)) {
		return 0
	}
	for least = noCut; n < now; n++ {
		least = min(least, c.sizes[n%uint64(len(c.sizes))])
	}
	return least
}

// finish notes that the truncations are finished that attributes up to a Change name.
func (c *cuts) finish(change uint64) {
	if c.finished = max(c.finished, change); c.heard <= c.finished {
		c.from.Store(noCut)
	}
}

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
			ino.mu.Lock()
			from, heard = ino.cuts.since(heard), ino.cuts.count.Load()
			ino.mu.Unlock()
		} else {
			heard = ino.cuts.count.Load()
		}
		n, end, err := 0, int64(0), ino.unpack(ctx)
		if err == nil {
			n, end, err = write(from)
		}
		cut := ino.cuts.from.Load() < end // while io is held: the truncation is finished with io held alone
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
func (ino *inode) enter(ctx context.Context) error { return ino.enterAs(ctx, 1) }

// enterAs is enter for a share of io.
func (ino *inode) enterAs(ctx context.Context, share int64) error {
	for {
		if err := ino.acquire(ctx, share); err != nil {
			return err
		}
		if !ino.cuts.unfinished() {
			return nil
		}
		ino.io.Release(share)
		if err := ino.finishTruncations(ctx); err != nil {
			return err
		}
	}
}

// acquire takes a share of io for a change, within a use of the file. If the client has yielded the file meanwhile, it first claims it again.
func (ino *inode) acquire(ctx context.Context, share int64) error {
	for {
		if err := work.Acquire(ctx, ino.io, share); err != nil {
			return err
		}
		ino.mu.Lock()
		yielded := ino.lease.GivenUp
		ino.mu.Unlock()
		if !yielded {
			return nil
		}
		ino.io.Release(share)
		if err := ino.claim(ctx); err != nil {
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
	return !ino.Alone()
}

// finishTruncations carries out the truncations that the service has recorded.
func (ino *inode) finishTruncations(ctx context.Context) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if err := ino.acquire(ctx, alone); err != nil {
		return err
	}
	defer ino.io.Release(alone)
	if !ino.cuts.unfinished() {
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
	if err := ino.stripes().Trim(ctx, a.Trims, reach, ino.recorded); err != nil {
		return err
	}
	if err := ino.forget(ctx, a.Trims); err != nil {
		return fmt.Errorf("truncate %v: %w", ino.id, err)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.buffers.Invalidate() // bytes that were read ahead may be cut off
	ino.cuts.finish(a.Change)
	return nil
}

// recorded reports whether the service still has the record of the truncation with the tag.
func (ino *inode) recorded(ctx context.Context, tag rfs.Tag) (bool, error) {
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	return slices.ContainsFunc(a.Trims, func(t attr.Trim) bool { return t.Tag == tag }), err
}

// forget has the metadata service drop the records of finished truncations. The other writers of the file hear of them before that:
// the zeros may have covered their writes under way.
func (ino *inode) forget(ctx context.Context, trims []attr.Trim) error {
	if len(trims) == 0 {
		return nil
	}
	ino.mu.Lock()
	shared := !ino.Alone()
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
		ino.blank.zerosFrom = min(ino.blank.zerosFrom, t.Size)
		ino.mu.Unlock()
	}
	return nil
}
