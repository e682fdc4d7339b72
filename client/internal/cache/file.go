package cache

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/internal/observe/trace"
)

// An Owner knows a file's lease. A File calls it with the lock held.
type Owner interface {
	// Send starts to write b in the background, and calls File.Land when that attempt has ended.
	Send(b *Buffer)
	// Alone reports whether no other client uses the file. Keeps reports whether no other client uses the bytes in b.
	Alone() bool
	Keeps(b *Buffer) bool
	// IsOpen reports whether a handle is left that could report an error.
	IsOpen() bool
}

// A File is the cached bytes of one file. Land, Flush, Admit, GiveAway, Suspend and Resume take the lock themselves.
// The callers of all other methods hold it. Put and Await release it while they wait.
type File struct {
	cache   *Cache
	stripes atomic.Pointer[stripeio.Object]
	layout  rfs.Layout
	owner   Owner
	gen     atomic.Uint64 // incremented to invalidate all read-ahead

	mu     *sync.Mutex // guards all below
	change sync.Cond   // broadcast when a write attempt or a copy ends, or err is set
	err    error       // the session ended or the client was closed

	dirty      map[uint32]*Buffer // buffers whose write has not begun
	inFlight   map[uint32]*Buffer // buffers whose write is under way or was refused
	lastSerial uint64             // serial of the newest Buffer
	tries      uint64             // counts the attempts to write a stripe
	streams    []*Stream          // the streams that have read ahead
	recent     recent

	refusedCount   int       // number of refused buffers in inFlight
	suspended      bool      // retries of refused buffers are paused
	recallsWaiting int       // recalls that wait for the writes of refused buffers
	keepUntil      time.Time // deadline after which those recalls drop refused buffers
	Lost           Losses
}

// NewFile returns the empty cache of a file. mu is the owner's lock.
func (c *Cache) NewFile(stripes *stripeio.Object, owner Owner, mu *sync.Mutex) *File {
	f := &File{cache: c, layout: stripes.Layout, owner: owner, mu: mu, change: sync.Cond{L: mu}, dirty: map[uint32]*Buffer{}, inFlight: map[uint32]*Buffer{}}
	f.stripes.Store(stripes)
	return f
}

// Stripes returns the object to which the file's bytes go. It needs no lock.
func (f *File) Stripes() *stripeio.Object { return f.stripes.Load() }

// SetStripes replaces the object of a file that has no buffer.
func (f *File) SetStripes(o *stripeio.Object) { f.stripes.Store(o) }

// Err returns why the file takes no more bytes, or nil.
func (f *File) Err() error { return f.err }

// Fail sets Err, unless it is set, and ends all waits.
func (f *File) Fail(err error) {
	if f.err == nil {
		f.err = fmt.Errorf("file %v: %w", f.Stripes().File, err)
	}
	f.change.Broadcast()
}

// Invalidate marks all read-ahead and all cached blocks as stale.
func (f *File) Invalidate() { f.gen.Add(1) }

// Has reports whether the stripe has a buffer.
func (f *File) Has(stripe uint32) bool { return f.dirty[stripe] != nil || f.inFlight[stripe] != nil }

// Count returns the number of buffers that are dirty, and of those that are in flight or refused.
func (f *File) Count() (dirty, inFlight int) { return len(f.dirty), len(f.inFlight) }

// Clean reports whether the file has no buffer.
func (f *File) Clean() bool { return len(f.dirty)+len(f.inFlight) == 0 }

// IsDirtyAt reports whether a buffer that is not launched has the byte at off.
func (f *File) IsDirtyAt(off int64) bool {
	stripe, in := f.layout.Stripe(off)
	b := f.Dirty(stripe)
	return b != nil && b.Covers(in, 1)
}

// Dirty returns the stripe's buffer that has dirty bytes and is not launched, or nil.
func (f *File) Dirty(stripe uint32) *Buffer {
	if b := f.dirty[stripe]; b != nil && b.listed {
		return b
	}
	return nil
}

// all yields the buffers that hold bytes. If a stripe has two, the older comes first.
func (f *File) all(yield func(*Buffer) bool) {
	for _, buffers := range [...]map[uint32]*Buffer{f.inFlight, f.dirty} {
		for _, b := range buffers {
			if b.listed && !yield(b) {
				return
			}
		}
	}
}

// FirstUnsent finds the first run of dirty bytes that extends beyond sure. It returns the run's file offset plus 1, or
// 0 if there is none.
func (f *File) FirstUnsent(sure int64) (unsent int64) {
	for b := range f.all {
		for i := range b.Shards {
			for _, x := range b.Shards[i].Dirty {
				from, last := b.Start()+b.Layout.StripeOffset(uint8(i), x.Off), b.Start()+b.Layout.StripeOffset(uint8(i), x.End-1)
				if last >= sure && (unsent == 0 || from < unsent) {
					unsent = from + 1
				}
			}
		}
	}
	return unsent
}

// Unwritten calls add with a copy of the buffered bytes of all writes that have returned, in the order in which they
// must be written.
func (f *File) Unwritten(add func(off int64, p []byte)) {
	for b := range f.all {
		if !b.mustKeep {
			continue
		}
		var dirty stripebuf.Extents[int64]
		for off, end := range b.Ranges {
			dirty.Add(off, end)
		}
		for _, x := range dirty {
			p := make([]byte, x.Len())
			b.Overlay(p, x.Off-b.Start())
			add(x.Off, p)
		}
	}
}

// Discard drops dirty and refused bytes, and the read-ahead. Writes in flight take no new tag, and count as lost.
func (f *File) Discard() {
	f.Invalidate()
	for _, b := range f.dirty {
		if b.queued && b.mustKeep && f.err == nil {
			f.Lost.Unsynced = errAbandoned
		}
		f.dropDirty(b)
	}
	for _, b := range f.inFlight {
		if b.discarded = true; b.mustKeep && f.err == nil { // otherwise a new session writes the bytes again, or fails their handles
			f.Lost.Unsynced = cmp.Or(b.err, errAbandoned)
		}
		if f.unlistRefused(b) {
			f.endFlight(b)
		}
	}
}

// Cut drops the dirty and the refused bytes from off to end, which are about to be zeros. No write may be under way.
func (f *File) Cut(off, end int64) {
	f.Invalidate()
	for _, b := range f.dirty {
		if b.listed && b.Cut(off, end) {
			f.dropDirty(b)
		}
	}
	for _, b := range f.inFlight {
		if b.resting && b.Cut(off, end) {
			f.unlistRefused(b)
			f.endFlight(b)
		}
	}
}

// wait blocks until ok returns true or ctx ends. It calls ok with the lock held.
func (f *File) wait(ctx context.Context, ok func() bool) error {
	if ok() {
		return nil
	}
	defer trace.WaitFor(ctx, &f.Stripes().WriteBack.Work).End()
	stop := context.AfterFunc(ctx, func() {
		f.mu.Lock()
		f.change.Broadcast()
		f.mu.Unlock()
	})
	defer stop()
	for !ok() {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		f.change.Wait()
	}
	return nil
}
