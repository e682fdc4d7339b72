package client

import (
	"context"
	"fmt"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The way of a write, and the lock of each step:
//
//	enter        io shared                 finish the truncations that were given up, here or elsewhere (truncate.go)
//	admit        mu                        try bytes again that the targets refused
//	fillAll      io shared                 cut the bytes at stripes
//	fill         mu                        copy them into the stripe's buffer
//	Launch       mu                        the buffer is full, or flush, age or memory ask for it (package cache)
//	writeStripe  none, a goroutine         encode and send it; the buffer does not change any more (writeback.go)
//	Land         mu                        give the memory back, or keep the refused bytes

// A write of streamMin bytes or more allocates the whole buffers of its stripes at once.
const streamMin = 512 << 10

// write copies p into the stripe buffers, and waits for the targets if the client may not keep the bytes.
func (ino *inode) write(ctx context.Context, f *File, p []byte, off int64) (n int, err error) {
	if err := ino.checkEnd(ctx, true); err != nil {
		return 0, err
	}
	return ino.writeChecked(ctx, f, p, off)
}

// writeChecked is write after checkEnd.
func (ino *inode) writeChecked(ctx context.Context, f *File, p []byte, off int64) (n int, err error) {
	return ino.betweenTruncations(ctx, func(from int64) (n int, end int64, err error) {
		if err := ino.admit(ctx); err != nil {
			return 0, off, err
		}
		drops, err := ino.useRange(ctx, &f.wrote, off, off+int64(len(p)))
		if err != nil {
			return 0, off, err
		}
		grown, err := ino.mayGrow(ctx, off+int64(len(p)))
		if err != nil {
			return 0, off, err
		}
		defer grown()
		had := written(off, len(p), from)
		n, err = ino.writeAdmitted(ctx, f, drops, p[had:], off+int64(had))
		return had + n, off + int64(had+n), err
	})
}

// admit returns nil if the file may take more bytes.
func (ino *inode) admit(ctx context.Context) error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.buffers.Admit(ctx)
}

// writeAdmitted is write with io held, after admit and useRange. If it fails, the first n bytes are written.
func (ino *inode) writeAdmitted(ctx context.Context, f *File, drops uint64, p []byte, off int64) (n int, err error) {
	if err := ino.fits(off, len(p)); err != nil {
		return 0, err
	}
	w := writeThrough{sync: f.flags&OpenSync != 0, drops: drops, last: lastOf(p, off)}
	n, err = ino.fillAll(ctx, &w, p, off)
	return ino.finishWrite(ctx, &w, off, n, err)
}

// fillAll copies p to the buffers of its stripes, and returns how many bytes they took.
func (ino *inode) fillAll(ctx context.Context, w *writeThrough, p []byte, off int64) (n int, err error) {
	size := ino.layout.StripeSize()
	for n < len(p) && err == nil {
		stripe, in := ino.layout.Stripe(off + int64(n))
		m := int(min(int64(len(p)-n), size-in))
		if err = ino.fill(ctx, w, stripe, in, p[n:n+m], len(p) >= streamMin); err == nil {
			n += m
		}
	}
	return n, err
}

// finishWrite ends a write whose n bytes from off on are in buffers. It waits for the buffers in w, and returns how many bytes are written.
func (ino *inode) finishWrite(ctx context.Context, w *writeThrough, off int64, n int, err error) (int, error) {
	if len(w.on) > 0 {
		n, err = ino.await(ctx, w, off, n, err)
	}
	if n > 0 {
		if err := ino.publish(ctx, w); err != nil {
			return 0, err // a caller that got a count would pass over the error
		}
	}
	ino.fs.counts.Written.Add(int64(n))
	return n, err
}

// fits returns an error if n bytes at off reach past the largest size of a file.
func (ino *inode) fits(off int64, n int) error {
	limit := int64(attr.MaxFileSize)
	if size := ino.layout.StripeSize(); size < limit>>32 {
		limit = size << 32
	}
	if off > limit-int64(n) {
		return fmt.Errorf("write %d bytes at %d of %v, whose limit is %d: %w", n, off, ino.id, limit, rfs.ErrFileTooBig)
	}
	return nil
}

// writeThrough is a write that may have to wait until the targets have its bytes: the file is shared with other clients, or was
// opened with OpenSync, or its pool refuses bytes.
type writeThrough struct {
	sync   bool
	shared bool
	tight  bool   // the pool is nearly full: the write waits for the stripes that it fills
	drops  uint64 // as useRange returned it
	mapped bool   // the bytes come from a mapping: the write waits only if the file is shared
	inside int64  // if not 0: the write ended there, within the size that the metadata service knew
	last   int64  // as in attr.Run
	filled int64  // where the write's bytes in buffers end
	on     cache.Waits
}

// lastBefore returns last if the write has come that far at end, else 0.
func (w *writeThrough) lastBefore(end int64) int64 {
	if w.last > end {
		return 0
	}
	return w.last
}

// mustWait reports whether the write has to wait for its bytes from off to end. mu is held.
func (w *writeThrough) mustWait(ino *inode, off, end int64) bool {
	shared := !ino.keeps(off, end) || ino.cache == attr.CacheNone && w.drops != ino.ranges.drops
	w.shared = w.shared || shared
	if w.mapped {
		return shared
	}
	tight, refused := ino.stripes.Refusal()
	w.tight = tight
	return shared || w.sync || refused != nil
}

// await waits for the buffers in w. It returns how many of the n bytes from off on are written, or kept to be tried again.
func (ino *inode) await(ctx context.Context, w *writeThrough, off int64, n int, err error) (int, error) {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	if w.shared {
		_ = ino.precede(ctx) // the wait below ends for the same reasons
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if end, failed := ino.buffers.Await(ctx, w.on, off+int64(n), w.sync); failed != nil {
		n, err = int(max(end-off, 0)), failed
	}
	if end := off + int64(n); n > 0 {
		// Clients of the first release truncate a file without asking the others for the clocks of such writes.
		if w.shared && !w.sync && end <= ino.size.reported && ino.filled.Unsure == 0 && ino.fs.Map().Has(placement.Version2) {
			ino.edit()
			w.inside = end
		} else {
			ino.noteRun(off, end, w.lastBefore(end))
		}
		ino.size.written += int64(n) // once more: the service may have heard of these bytes before it heard of the size
	}
	return n, err
}

// publish ends a write that waited for the targets. With OpenSync it makes the bytes durable; in a shared file, the size known to others. A
// shared file that did not grow costs a question, and no command: the metadata service asks for the time of the write when somebody wants it.
func (ino *inode) publish(ctx context.Context, w *writeThrough) error {
	switch {
	case w.sync:
		return ino.sync(ctx, false)
	case w.shared:
		ctx, done := ino.fs.work.Call(ctx)
		defer done()
		if w.inside > 0 {
			if ok, err := ino.reaches(ctx, w.inside); ok || err != nil {
				return err
			}
		}
		return ino.commitAttr(ctx)
	}
	return nil
}

// fill copies p to offset in of a stripe's buffer, one shard after the other. If the write must wait for the buffer, it is added to w.
func (ino *inode) fill(ctx context.Context, w *writeThrough, stripe uint32, in int64, p []byte, stream bool) error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	defer func() { ino.size.written += int64(len(p)) }() // under the same lock as the size, and also if some bytes did not fit
	start := int64(stripe) * ino.layout.StripeSize()
	if ino.noteHidden(start+in, start+in+int64(len(p)), max(ino.size.now, w.filled)) {
		defer func() { ino.hidden.writes++ }() // a sync that runs while room waits for memory does not cover the write
	}
	w.filled = start + in + int64(len(p))
	for i := range ino.layout.K {
		b, err := ino.buffers.Put(ctx, stripe, i, p, in, stream)
		if err != nil {
			return err
		}
		if b == nil {
			continue
		}
		if w.mustWait(ino, start+in, start+in+int64(len(p))) {
			w.on.Add(b, start+in)
		} else {
			b.Keep()
		}
	}
	if len(w.on) == 0 {
		ino.noteRun(start+in, start+in+int64(len(p)), w.lastBefore(start+in+int64(len(p))))
	}
	if b := ino.buffers.Dirty(stripe); b != nil && b.Full() {
		if w.tight {
			w.on.Add(b, start+in)
		}
		ino.buffers.Launch(b)
	}
	return nil
}
