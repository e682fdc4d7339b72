package client

import (
	"context"
	"fmt"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// The way of a write, and the lock of each step:
//
//	enter        io shared                 finish the truncations that were given up, here or elsewhere (truncate.go)
//	admit        mu                        try bytes again that the targets refused (refused.go)
//	fillAll      io shared                 cut the bytes at stripes
//	fill         mu                        copy them into the stripe's buffer
//	launch       mu                        take the buffer off the dirty set: it is full, or flush, age or memory ask for it
//	writeStripe  none, a goroutine         plan, encode, send; the buffer does not change any more
//	land         mu                        give the memory back, or keep the refused bytes; launch the buffer that waits behind
//
// Each stripe has one buffer in flight at most. Bytes that arrive meanwhile gather in a new buffer, which follows it.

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
	on     []awaited
}

// lastBefore returns last if the write has come that far at end, else 0.
func (w *writeThrough) lastBefore(end int64) int64 {
	if w.last > end {
		return 0
	}
	return w.last
}

// awaited is a buffer that has bytes of the write, from a file offset on.
type awaited struct {
	b    *stripeBuf
	from int64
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

// waitFor has the write wait for b, which has its bytes from a file offset on. mu is held.
func (w *writeThrough) waitFor(b *stripeBuf, from int64) {
	if n := len(w.on); n == 0 || w.on[n-1].b != b {
		b.waiters++
		w.on = append(w.on, awaited{b, from})
	}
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
	for _, x := range w.on {
		if ino.dirty[x.b.Stripe] == x.b {
			ino.launch(x.b)
		}
	}
	for _, x := range w.on {
		b := x.b
		failed := ino.wait(ctx, func() bool { return b.tries > 0 || ino.gone != nil || ino.blocked(b) != nil })
		switch first := ino.blocked(b); {
		case failed != nil:
		case ino.gone != nil:
			failed = ino.gone
		case b.tries == 0: // b waits behind a stripe that was refused, and is kept with it
			if b.mustKeep = true; w.sync {
				failed = first.err
			}
		case b.err != nil && (w.sync || ino.inFlight[b.Stripe] != b): // without sync, kept bytes count as written
			failed = b.err
		}
		if failed != nil && x.from < off+int64(n) {
			n, err = int(max(x.from-off, 0)), failed
		}
		b.leave()
	}
	if end := off + int64(n); n > 0 {
		// Clients of the first release truncate a file without asking the others for the clocks of such writes.
		if w.shared && !w.sync && end <= ino.reportedSize && ino.filled.Unsure == 0 && ino.fs.Map().Has(placement.Version2) {
			ino.edit()
			w.inside = end
		} else {
			ino.noteRun(off, end, w.lastBefore(end))
		}
		ino.writtenBytes += int64(n) // once more: the service may have heard of these bytes before it heard of the size
	}
	return n, err
}

// blocked returns the refused buffer that b has to follow, or nil. mu is held.
func (ino *inode) blocked(b *stripeBuf) *stripeBuf {
	if first := ino.inFlight[b.Stripe]; first != nil && first.resting && first != b {
		return first
	}
	return nil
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

// fill copies p to offset in of a stripe's buffer, one shard after the other. If the write must wait for the buffer, w holds it.
func (ino *inode) fill(ctx context.Context, w *writeThrough, stripe uint32, in int64, p []byte, stream bool) error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	defer func() { ino.writtenBytes += int64(len(p)) }() // under the same lock as the size, and also if some bytes did not fit
	start := int64(stripe) * ino.layout.StripeSize()
	if ino.noteHidden(start+in, start+in+int64(len(p)), max(ino.size, w.filled)) {
		defer func() { ino.hidden.writes++ }() // a sync that runs while room waits for memory does not cover the write
	}
	w.filled = start + in + int64(len(p))
	for i := range ino.layout.K {
		off, end := stripebuf.ShardRange(ino.layout, in, len(p), i)
		if off == end {
			continue
		}
		b, err := ino.room(ctx, stripe, i, off, end, stream)
		if err != nil {
			return err
		}
		b.Write(i, p, in)
		ino.markDirty(b)
		if w.mustWait(ino, start+in, start+in+int64(len(p))) {
			w.waitFor(b, start+in)
		} else {
			b.mustKeep = true
		}
	}
	if len(w.on) == 0 {
		ino.noteRun(start+in, start+in+int64(len(p)), w.lastBefore(start+in+int64(len(p))))
	}
	if b := ino.dirty[stripe]; b != nil && b.Full() {
		if w.tight {
			w.waitFor(b, start+in)
		}
		ino.launch(b)
	}
	return nil
}

// room returns the stripe's buffer with memory for [off, end) of shard i. While it waits for memory it
// releases mu, so that dirty buffers can be written.
func (ino *inode) room(ctx context.Context, stripe uint32, i uint8, off, end uint32, stream bool) (*stripeBuf, error) {
	for {
		if ino.gone != nil {
			return nil, ino.gone
		}
		b := ino.dirty[stripe]
		if b == nil {
			b = newStripeBuf(ino, stripe)
			ino.dirty[stripe] = b
		}
		s := &b.Shards[i]
		if s.Has(off, end) {
			return b, nil
		}
		base, size := s.Room(off, end, ino.layout.Unit, stream)
		buf, ok := ino.fs.dirtyMem.TryGet(int(size))
		if ok {
			s.AddWindow(buf, base)
			return b, nil
		}
		ino.mu.Unlock()
		buf, err := ino.fs.dirtyMemory(ctx, ino.stripes, stripe, int(size))
		ino.mu.Lock()
		if err != nil {
			return nil, err
		}
		// Another goroutine may have launched the buffer meanwhile, or given it memory.
		if ino.dirty[stripe] == b && ino.gone == nil {
			if base2, size2 := s.Room(off, end, ino.layout.Unit, stream); base2 == base && size2 == size {
				s.AddWindow(buf, base)
				return b, nil
			}
		}
		buf.Release()
	}
}
