package cache

import (
	"cmp"
	"context"
	"errors"
	"time"

	"rfs"
)

// Launch starts to write b. If another buffer of the stripe is in flight, or a write is copying into b, it queues b
// until that has ended.
func (f *File) Launch(b *Buffer) {
	if first := f.inFlight[b.Stripe]; first != nil || b.copying {
		f.cache.dirty.mu.Lock()
		b.queued = true
		f.cache.dirty.mu.Unlock()
		if first != nil {
			f.retry(first)
		}
		return
	}
	f.detach(b)
	f.inFlight[b.Stripe] = b
	f.startAttempt(b)
}

// LaunchAll launches all buffers of the file.
func (f *File) LaunchAll() {
	for _, b := range f.dirty {
		if b.listed {
			f.Launch(b)
		}
	}
}

// AskFlush marks the dirty buffers as ones that a sync waits for.
func (f *File) AskFlush() {
	for _, b := range f.dirty {
		b.Flushes = true
	}
}

// startAttempt starts an attempt to write b.
func (f *File) startAttempt(b *Buffer) {
	f.tries++
	b.lastTry = f.tries
	f.cache.trying.Add(1)
	f.owner.Send(b)
}

// Wanted fails if the file was closed, or all writes into b have failed. Their locks and leases may have gone to other
// clients since.
func (b *Buffer) Wanted() error {
	b.file.mu.Lock()
	defer b.file.mu.Unlock()
	if b.discarded || !b.mustKeep && b.waiters == 0 {
		return ErrClosed
	}
	return nil
}

// Land handles the result of an attempt to write b.
func (f *File) Land(b *Buffer, err error) {
	c := f.cache
	if !errors.Is(err, ErrClosed) { // no target has refused it
		f.Stripes().NoteWriteBack(err)
	}
	f.mu.Lock()
	for _, s := range f.streams {
		s.overwritten(b)
	}
	if err != nil { // cached blocks may contain b's bytes
		f.Invalidate()
	}
	again := b.err != nil && err == nil
	b.tries, b.err = b.tries+1, err
	switch {
	case err == nil, f.err != nil, b.discarded, !f.owner.IsOpen(): // if the file is closed, its last close has reported the error
		f.endFlight(b)
	case !b.mustKeep: // all writes that have bytes in b wait for it, and fail
		f.endFlight(b)
	case errors.Is(err, rfs.ErrSessionLost):
		// The client will soon learn that the session is lost, and then saves the bytes for its next session.
		f.keepRefused(b)
	case !f.owner.Keeps(b) && !f.Stripes().Owed.Load() && (f.recallsWaiting == 0 || !time.Now().Before(f.keepUntil)):
		// Other clients may have written there since.
		f.dropRefused(b)
	default:
		f.keepRefused(b)
	}
	f.change.Broadcast()
	f.mu.Unlock()
	if again {
		c.retryOldest()
	}
	c.followWindow()
	left := c.trying.Add(-1)
	if c.waiters.Load() > 0 && !c.freeMemory() && left == 0 {
		c.stall.wake()
	}
}

// endFlight removes b from the buffers in flight, and launches the stripe's queued buffer, if any.
func (f *File) endFlight(b *Buffer) {
	delete(f.inFlight, b.Stripe)
	f.cache.endApart(b)
	if b.lastRefused > 0 {
		f.refusedCount--
	}
	if next := f.dirty[b.Stripe]; next != nil && next.queued {
		f.Launch(next)
	}
	b.unpin()
}

// Flush writes all bytes that are dirty now, and waits for the targets. Refused bytes are no error here: they are
// kept, and Refusal reports them.
func (f *File) Flush(ctx context.Context) error {
	ctx, done := f.cache.cfg.Work.Call(ctx)
	defer done()
	f.mu.Lock()
	defer f.mu.Unlock()
	upTo, began := f.lastSerial, f.tries
	for _, b := range f.inFlight {
		f.retry(b)
	}
	f.LaunchAll()
	old := func(m map[uint32]*Buffer) bool {
		for stripe, b := range m {
			first := f.inFlight[stripe]
			if !b.listed || b.serial > upTo || first != nil && first.lastRefused > began {
				continue
			}
			if first != nil {
				f.retry(first) // the failed attempt began before this Flush
			}
			return true
		}
		return false
	}
	err := f.wait(ctx, func() bool { return f.err != nil || !old(f.dirty) && !old(f.inFlight) })
	return cmp.Or(err, f.err)
}

// ErrClosed ends the wait of a write whose bytes were discarded.
var ErrClosed = errors.New("client: closed")

var errAbandoned = errors.New("the file was closed before its last bytes had reached the targets")

// detach removes b from the dirty set and from the list.
func (f *File) detach(b *Buffer) {
	delete(f.dirty, b.Stripe)
	f.cache.endApart(b)
	if !b.listed {
		b.pins = 1 // b never held bytes, so Put has not pinned it
		return
	}
	f.cache.dirty.remove(b)
}

// dropDirty drops b with its bytes.
func (f *File) dropDirty(b *Buffer) {
	f.detach(b)
	b.tries, b.err = b.tries+1, ErrClosed // ends the wait of a write
	b.unpin()
}
