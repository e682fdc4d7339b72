package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The metadata service may know a size whose bytes no target has: the targets lost their power before they had
// flushed. Such bytes must not read as zeros. The file's attributes say up to where it has no holes (attr.Filled):
//
//	noteWrite    a writer reports the bytes that it wrote without a gap
//	mustHave     a read fails if a shard there, or in a pack, has no version, or lacks bytes of a dead writer
//	checkEnd     a last stripe that is too short has lost an append, and the file is truncated to what is left
//
// If the loss of a write could not be detected in this way, close syncs it (filestate.Syncs). The file of a dead
// writer ends before its first gap (torn.go).

// absentTime is how long a reader waits for absent bytes. If their writer is still alive, it resends them
// (stripeio.Targets.ResendLost).
const absentTime = 2 * time.Second

// nonZeroEnd returns the file offset after the last non-zero byte of p, which begins at off. It returns 0 if p is all
// zeros.
func nonZeroEnd(p []byte, off int64) int64 {
	for len(p) >= len(zeroBlock) && bytes.Equal(p[len(p)-len(zeroBlock):], zeroBlock[:]) {
		p = p[:len(p)-len(zeroBlock)]
	}
	if n := len(bytes.TrimRight(p, "\x00")); n > 0 {
		return off + int64(n)
	}
	return 0
}

var zeroBlock [1024]byte

// patience makes all readers share one wait of absentTime. Otherwise a program would wait that long for each of
// thousands of lost files.
type patience struct {
	mu          sync.Mutex
	first, last time.Time // when reads first and last found bytes absent
}

// untilPresent retries read while it finds bytes absent, for up to absentTime. It retries at least once, because
// another client may have truncated the file, and the retry sees newer attributes.
func (fs *FS) untilPresent(ctx context.Context, read func() error) error {
	for again := false; ; again = true {
		err := read()
		if !errors.Is(err, stripeio.ErrAbsent) && !errors.Is(err, errEndLost) || !fs.patience.lasts() && again {
			return err
		}
		if err := work.Pause(ctx, 10*time.Millisecond, nil); err != nil {
			return err
		}
	}
}

func (p *patience) lasts() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if now.Sub(p.last) > absentTime {
		p.first = now
	}
	p.last = now
	return now.Sub(p.first) < absentTime
}

// An endRepair finds out whether a power failure or the death of a writer (torn.go) has damaged the end of a file, and
// truncates the file to the part that is intact. It keeps its findings in fileState.filled and firstGap.
//
// Invariant: it truncates only under the file's lock for appends, and after it has checked the attributes again. So it
// never cuts off what another client has written after its own repair.
type endRepair struct {
	*fileState
	attrs    *reporter
	ranges   *rangeLeases
	sealed   *sealedBytes
	appender *appender
}

// checkEnd is called before reads and writes. After the targets have lost writes, it checks once whether they still
// have the file's end, and truncates the file to what they have. If the whole last stripe is missing, it fails for a
// write, and leaves a read to fail when it gets there.
func (er *endRepair) checkEnd(ctx context.Context, write bool) error {
	last, mark := er.doubtfulEnd()
	if last == 0 {
		return nil
	}
	ctx, done := er.fs.work.Call(ctx)
	defer done()
	var end int64
	err := er.fs.untilPresent(ctx, func() (err error) {
		if _, err := er.attrs.refresh(ctx); err != nil {
			return err
		}
		if last, _ = er.doubtfulEnd(); last > 0 {
			if end, err = er.storedEnd(ctx, last); err == nil && end < last {
				err = stripeio.ErrAbsent
			}
		}
		return err
	})
	switch {
	case errors.Is(err, stripeio.ErrAbsent) && end > 0 && attr.IsSnapshot(er.id): // a snapshot cannot be truncated
	case errors.Is(err, stripeio.ErrAbsent) && end > 0:
		err = er.cutBack(ctx, end, func() bool { now, _ := er.doubtfulEnd(); return now == last })
	case errors.Is(err, stripeio.ErrAbsent) && !write: // a read fails only when it reaches the lost bytes
		return nil
	}
	if err != nil {
		return fmt.Errorf("the end of %v: %w", er.id, err)
	}
	er.mu.Lock()
	defer er.mu.Unlock()
	er.filled.SetChecked(mark)
	return nil
}

// doubtfulEnd returns attr.Filled.Last if the targets may have lost that byte, and otherwise 0. mark is the argument
// for SetChecked after a successful check.
func (er *endRepair) doubtfulEnd() (last int64, mark rfs.Epoch) {
	er.mu.Lock()
	defer er.mu.Unlock()
	f := er.filled.Known()
	// A client that has written to the object needs no check, because fsync reports its losses.
	if f.Last == 0 || f.Doubt || f.End != er.size.Now() || er.size.Place().Pack != 0 || er.stripes().Stripes() > 0 {
		return 0, 0
	}
	if er.extents.Bytes > 0 {
		return er.doubtfulSharedEnd()
	}
	stripe, _ := er.layout.Stripe(f.Last - 1)
	_, slot, err := er.fs.Map().Slot(er.layout, stripe)
	if err != nil || slot.Lost.End == 0 || er.filled.Checked(slot.Lost.End) ||
		er.size.Now() > (int64(stripe)+1)*er.layout.StripeSize() {
		return 0, 0
	}
	return f.Last, slot.Lost.End + 1
}

// doubtfulSharedEnd is doubtfulEnd for a file with extents, whose end may lie in any slot. Its marks are therefore
// epochs of the map, and not of a slot. mu is held.
func (er *endRepair) doubtfulSharedEnd() (last int64, mark rfs.Epoch) {
	f, m := er.filled.Known(), er.fs.Map()
	pool := m.Pool(er.layout.Pool)
	if er.filled.Checked(m.Epoch) || pool == nil ||
		!slices.ContainsFunc(pool.Slots, func(s placement.Slot) bool { return s.Lost.End > 0 }) {
		er.filled.SetChecked(m.Epoch + 1)
		return 0, 0
	}
	return f.Last, m.Epoch + 1
}

// storedEnd returns the end of the bytes that the targets have in the stripe that ends with last, or 0 if they have
// none.
func (er *endRepair) storedEnd(ctx context.Context, last int64) (int64, error) {
	_, in := er.layout.Stripe(last - 1)
	// This makes other clients flush the stripe.
	if _, err := er.ranges.sizeForRead(ctx, last-1-in, last); err != nil {
		return 0, err
	}
	all, err := er.sealed.locate(ctx, nil, last-1-in, last)
	if err != nil {
		return 0, err
	}
	var x attr.Extent
	if len(all) > 0 {
		x = all[len(all)-1]
	}
	if x.End() < last { // only bytes after the stripe's extents can belong to a lost append
		end, err := storedEndOf(ctx, er.stripes(), last)
		return max(end, x.End()), err
	}
	end, err := storedEndOf(ctx, er.sealed.objectOf(x), last-x.Off+x.At)
	if end == 0 {
		return 0, err
	}
	return max(end-x.At, 0) + x.Off, err
}

// storedEndOf is storedEnd within one object. If a shard's target cannot be asked for its length, it reads the last
// byte instead. That shows whether the end is intact, but not how much of it is left.
func storedEndOf(ctx context.Context, o *stripeio.Object, last int64) (end int64, err error) {
	l := o.Layout
	stripe, in := l.Stripe(last - 1)
	for i := range l.K {
		if l.ShardLen(i, in+1) == 0 {
			break
		}
		length, known, err := o.ShardLength(ctx, stripe, i)
		switch {
		case err != nil:
			return 0, err
		case !known:
			return last, checkLast(ctx, o, stripe, in)
		case length > 0:
			end = max(end, last-in+l.StripeOffset(i, length-1))
		}
	}
	return end, nil
}

// errEndLost says that the file's end is lost, but that the client cannot tell yet where to truncate the file.
var errEndLost = fmt.Errorf("the last bytes were lost before they were durable, and a target that has the bytes before them does not answer: try again when it is back or rebuilt: %w", rfs.ErrCorrupt)

// checkLast fails if a byte that was not written as zero reads as zero.
func checkLast(ctx context.Context, o *stripeio.Object, stripe uint32, in int64) error {
	var p [1]byte
	err := o.Read(ctx, stripe, in, p[:], stripeio.Expected{}, nil)
	if errors.Is(err, stripeio.ErrAbsent) || err == nil && p[0] == 0 {
		return errEndLost
	}
	return err
}

// cutBack truncates the file to end, if needed still returns true once the client holds the lock for appends.
func (er *endRepair) cutBack(ctx context.Context, end int64, needed func() bool) error {
	fs := er.fs
	f, err := fs.Open(ctx, er.id, OpenWrite)
	if err != nil {
		return err
	}
	if err := er.appender.beginTurn(ctx); err != nil {
		return errors.Join(err, f.Close(fs.ctx))
	}
	if err = er.appender.lockAppends(ctx); err == nil {
		_, err = fs.Getattr(ctx, er.id)
	}
	if err == nil && needed() {
		fs.log.Warn("the end of a file was lost before it was durable: the file is shorter now", "inode", er.id, "size", end)
		_, err = f.Setattr(ctx, attr.SetAttr{Size: &end})
	}
	er.appender.unlockAppends()
	er.appender.endTurn()
	return errors.Join(err, f.Close(ctx))
}

// stillNeeded implements stripeio.Resender.Needed.
func (fs *FS) stillNeeded(ctx context.Context, c *stripeio.Copy, written time.Time) (bool, error) {
	for _, id := range c.Files {
		if a, err := fs.meta.GetattrLazy(ctx, id); a.Place.Pack == c.ID || err != nil && !errors.Is(err, rfs.ErrStale) {
			return true, err
		}
	}
	if c.Files != nil {
		return false, nil
	}
	a, err := fs.meta.GetattrLazy(ctx, c.File)
	if errors.Is(err, rfs.ErrStale) {
		return false, nil
	}
	changed := a.Object() != c.ID || a.Writers || a.Mtime > written.UnixNano() || len(a.Trims) > 0 ||
		fs.lookupOpen(c.File) == nil && a.Filled.End < c.End()
	return !changed, err
}
