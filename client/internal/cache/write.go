package cache

import (
	"context"
	"time"

	"rfs/client/internal/stripebuf"
)

// A Manner says how a program writes.
type Manner struct {
	Long    bool // the write gets memory for whole shards at once
	InOrder bool // the write begins where the handle's previous write ended
}

// Put copies the part of p that belongs to shard i into the stripe's buffer. It returns the buffer, or nil if p has no
// such part. p begins at offset in of the stripe. The caller must then call Buffer.Keep or Waits.Add.
func (f *File) Put(ctx context.Context, stripe uint32, i uint8, p []byte, in int64, how Manner) (*Buffer, error) {
	off, end := stripebuf.ShardRange(f.layout, in, len(p), i)
	if off == end {
		return nil, nil
	}
	how.InOrder = how.InOrder && in == 0
	// A short write to the first stripe does not reserve a whole stripe, because the file may stay small.
	if how.InOrder && (how.Long || stripe > 0) && f.dirty[stripe] == nil && f.err == nil {
		f.beginStripe(ctx, stripe)
	}
	for {
		b, err := f.bufferFor(ctx, stripe, i, off, end, how)
		if err != nil {
			return nil, err
		}
		if b.turn > 0 {
			f.cache.turns.moved.Store(int64(f.cache.now()))
		}
		s := &b.Shards[i]
		// The lock stays held if others may read these bytes: a pack copies the first stripe, and reads use dirty
		// bytes.
		if end-off < longCopy || stripe == 0 || s.Dirty.Overlaps(off, end) {
			b.Write(i, p, in)
		} else if !f.writeUnlocked(b, i, p, in) {
			continue
		}
		f.updateRecent(b, i, in, len(p))
		if !b.listed {
			b.listed, b.pins, b.dirtySince = true, 1, time.Now()
			f.Stripes().WillSend(stripe)
			f.cache.dirty.push(b)
			f.cache.Kick()
		}
		if b.queued && f.inFlight[stripe] == nil { // Launch was called during the copy
			f.Launch(b)
		}
		return b, nil
	}
}

// longCopy is the minimum size of a copy that releases the file's lock, so that the ranks on a node can write one file
// concurrently.
const longCopy = 32 << 10

// writeUnlocked is Buffer.Write that releases the lock for the copy. Other writes to b, and its launch, wait
// meanwhile. It returns false if b was discarded.
func (f *File) writeUnlocked(b *Buffer, i uint8, p []byte, in int64) bool {
	l, stripe, serial := b.Layout, b.Stripe, b.serial
	off, end := stripebuf.ShardRange(l, in, len(p), i)
	buf, at := b.Shards[i].InPlace(off, end)
	buf.Retain()
	b.copying = true
	f.mu.Unlock()
	stripebuf.CopyShard(l, buf.Bytes()[at:], i, p, in)
	buf.Release()
	f.mu.Lock()
	f.change.Broadcast()
	if now := f.dirty[stripe]; now != b || now.serial != serial {
		return false
	}
	b.copying = false
	b.Shards[i].Dirty.Add(off, end)
	return true
}

// bufferFor returns the stripe's buffer with memory for [off, end) of shard i. While it waits for memory it
// releases the lock, so that dirty buffers can be written.
func (f *File) bufferFor(ctx context.Context, stripe uint32, i uint8, off, end uint32, how Manner) (*Buffer, error) {
	for {
		if f.err != nil {
			return nil, f.err
		}
		b := f.dirty[stripe]
		if b != nil && b.copying {
			f.change.Wait()
			continue
		}
		if b == nil {
			b = f.newBuffer(stripe)
			f.dirty[stripe], b.inOrder = b, how.InOrder
		}
		s := &b.Shards[i]
		if s.Has(off, end) {
			return b, nil
		}
		base, size := s.WindowFor(off, end, f.layout.Unit, how.Long)
		f.cache.setApart(b, min(b.Memory()+int64(size), f.stripeMemory()))
		buf, ok := f.cache.TryMemory(int(size))
		var err error
		if !ok {
			f.mu.Unlock()
			buf, err = f.cache.Memory(ctx, f.Stripes(), stripe, int(size))
			f.mu.Lock()
			// Another goroutine may have launched the buffer meanwhile, or given it memory.
			if ok = err == nil && f.dirty[stripe] == b && !b.copying && f.err == nil; ok {
				s = &b.Shards[i]
				base2, size2 := s.WindowFor(off, end, f.layout.Unit, how.Long)
				ok = base2 == base && size2 == size
			}
		}
		if ok {
			s.AddWindow(buf, base)
		} else if err == nil {
			buf.Release()
		}
		if err != nil {
			if f.dirty[stripe] == b && !b.listed && !b.copying { // an empty buffer would never release its reservation
				f.cache.endApart(b)
			}
			return nil, err
		}
	}
}

// Waits are the buffers that one write waits for.
type Waits []awaited

// awaited is a buffer that holds bytes of the write, and the file offset at which those bytes start.
type awaited struct {
	b    *Buffer
	from int64
}

// Add makes the write wait for b, which holds its bytes starting at the file offset from. The file's lock is held.
func (w *Waits) Add(b *Buffer, from int64) {
	if n := len(*w); n == 0 || (*w)[n-1].b != b {
		b.waiters++
		*w = append(*w, awaited{b, from})
	}
}

// Await launches the buffers of a write that ends at end, and waits for one attempt at each. It returns where the
// written bytes end, with an error if that is before end. Unless strict is set, refused bytes that are kept count as
// written.
func (f *File) Await(ctx context.Context, w Waits, end int64, strict bool) (_ int64, err error) {
	for _, x := range w {
		if f.dirty[x.b.Stripe] == x.b {
			f.Launch(x.b)
		}
	}
	for _, x := range w {
		b := x.b
		failed := f.wait(ctx, func() bool { return b.tries > 0 || f.err != nil || f.blocked(b) != nil })
		switch first := f.blocked(b); {
		case failed != nil:
		case f.err != nil:
			failed = f.err
		case b.tries == 0: // b waits behind a stripe that was refused, and is kept with it
			if b.mustKeep = true; strict {
				failed = first.err
			}
		case b.err != nil && (strict || f.inFlight[b.Stripe] != b):
			failed = b.err
		}
		if failed != nil && x.from < end {
			end, err = x.from, failed
		}
		b.leave()
	}
	return end, err
}

// blocked returns the refused buffer that b has to follow, or nil.
func (f *File) blocked(b *Buffer) *Buffer {
	if first := f.inFlight[b.Stripe]; first != nil && first.resting && first != b {
		return first
	}
	return nil
}
