package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// The metadata service may know a size whose bytes no target has: the targets lost their power before they had flushed, or the writer died before it
// had sent them. Such bytes must not read as zeros. The file's attributes say up to where it has no holes (attr.Filled):
//
//	noteRun      a writer reports the bytes that it wrote without a gap
//	absent       a read fails if a shard in that part, or in a pack, has no version at all
//	checkEnd     a last stripe that is there, but too short, has lost an append: the file is cut back, and is whole again

// errAbsent is the error of a read of bytes that were written, and that no target has.
var errAbsent = fmt.Errorf("the targets lost their power, or the writer died, before these bytes were durable: write the file again, or remove it: %w", rfs.ErrCorrupt)

const (
	// absentTime is how long a reader waits for absent bytes, which a living writer sends again (resend.go).
	absentTime = 2 * time.Second
	// lastWithin is how far from the end of a write the client looks for a byte that is not zero.
	lastWithin = 16 << 10
)

// filled is guarded by the inode's mu.
type filled struct {
	attr.Filled           // as of newestChange
	run         attr.Run  // that is not reported
	checked     rfs.Epoch // one more than the end of the slot's lost epochs when the file's end was found whole
}

// lastOf returns the end of the last byte that is not zero of p, which begins at off, or 0.
func lastOf(p []byte, off int64) int64 {
	from := max(len(p)-lastWithin, 0)
	if n := len(bytes.TrimRight(p[from:], "\x00")); n > 0 {
		return off + int64(from+n)
	}
	return 0
}

// noteRun notes a write that makes the file reach to end. mu is held.
func (ino *inode) noteRun(off, end, last int64) {
	ino.grow(end)
	ino.filled.run.Add(off, end, last)
}

// mustHave returns how many bytes of a stripe the targets must have. Bytes that are dirty here may be reported already.
func (ino *inode) mustHave(stripe uint32) int64 {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.dirty[stripe] != nil || ino.inFlight[stripe] != nil {
		return 0
	}
	return max(ino.filled.End-int64(stripe)*ino.layout.StripeSize(), 0)
}

// absent reports whether a byte from in to end of the stripe lies in a shard without a version.
func (r *fetch) absent(in, end int64) bool {
	for i := range r.pieces {
		if pc := &r.pieces[i]; pc.empty && in < end {
			if from, to := shardRange(r.ino.layout, in, int(end-in), pc.shard); from < to {
				return true
			}
		}
	}
	return false
}

// patience lets readers wait for absent bytes once, and not once for each of thousands of files.
type patience struct {
	mu          sync.Mutex
	first, last time.Time // when absent bytes were met
}

// untilPresent calls read again while it finds bytes absent, for absentTime. Each try has newer attributes, too: another client may have truncated the file.
func (fs *FS) untilPresent(ctx context.Context, read func() error) error {
	for again := false; ; again = true {
		err := read()
		if !errors.Is(err, errAbsent) || !fs.patience.lasts() && again {
			return err
		}
		if err := fs.pause(ctx, 10*time.Millisecond, nil); err != nil {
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

// checkEnd precedes reads and writes. Where bytes may have been lost, it looks once whether the targets have the file's end, and cuts off what they lack.
// It fails if they lack all of the last stripe, and the caller is about to write behind it.
func (ino *inode) checkEnd(ctx context.Context, write bool) error {
	last, mark := ino.doubtfulEnd()
	if last == 0 {
		return nil
	}
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	var end int64
	err := ino.fs.untilPresent(ctx, func() (err error) {
		a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
		if err != nil {
			return err
		}
		ino.merge(&a)
		if last, _ = ino.doubtfulEnd(); last > 0 {
			if end, err = ino.storedEnd(ctx, last); err == nil && end < last {
				err = errAbsent
			}
		}
		return err
	})
	switch {
	case errors.Is(err, errAbsent) && end > 0:
		err = ino.cutBack(ctx, last, end)
	case errors.Is(err, errAbsent) && !write: // a read fails where it meets the loss
		return nil
	}
	if err != nil {
		return fmt.Errorf("the end of %v: %w", ino.id, err)
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.filled.checked = mark
	return nil
}

// doubtfulEnd returns Filled.Last if the targets may lack that byte of the last stripe, else 0, and the next value of filled.checked.
func (ino *inode) doubtfulEnd() (last int64, mark rfs.Epoch) {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	f := &ino.filled
	if f.Last == 0 || f.End != ino.size || ino.place.Pack != 0 || ino.stripes > 0 { // a writer hears of its losses from fsync
		return 0, 0
	}
	stripe, _ := ino.layout.Stripe(f.Last - 1)
	_, slot, err := ino.fs.Map().Slot(ino.layout, stripe)
	if err != nil || slot.Lost.End == 0 && !f.Doubt || f.checked > slot.Lost.End || ino.size > (int64(stripe)+1)*ino.layout.StripeSize() {
		return 0, 0
	}
	return f.Last, slot.Lost.End + 1
}

// storedEnd returns the end of the bytes that the targets have in the stripe that ends with last, or 0 if they have none. It returns last if a
// shard cannot be asked for its length.
func (ino *inode) storedEnd(ctx context.Context, last int64) (end int64, err error) {
	l := ino.layout
	stripe, in := l.Stripe(last - 1)
	if _, err := ino.sizeNow(ctx, last-1-in, last); err != nil { // other clients write what they keep there
		return 0, err
	}
	for i := range l.K {
		if l.ShardLen(i, in+1) == 0 {
			break
		}
		r, err := ino.newFetch(ctx, false, stripe, l.StripeOffset(i, 0), 1)
		if err != nil {
			return 0, err
		}
		r.direct = true
		err = r.run(ctx)
		empty, reply := r.pieces[i].empty, r.pieces[i].reply
		r.free()
		switch {
		case err != nil || !empty && reply.Tag.IsZero():
			return last, err
		case reply.Length > 0:
			end = max(end, last-in+l.StripeOffset(i, reply.Length-1))
		}
	}
	return end, nil
}

// cutBack truncates the file to the end of its stored bytes, unless somebody has changed it meanwhile.
func (ino *inode) cutBack(ctx context.Context, last, end int64) error {
	f, err := ino.fs.Open(ctx, ino.id, OpenWrite)
	if err != nil {
		return err
	}
	if now, _ := ino.doubtfulEnd(); now == last {
		ino.fs.log.Warn("the end of a file was lost before it was durable: the file is shorter now", "inode", ino.id, "size", end)
		_, err = ino.truncate(ctx, attr.SetAttr{Size: &end})
	}
	return errors.Join(err, f.Close(ctx))
}
