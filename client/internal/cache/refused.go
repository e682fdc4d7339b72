package cache

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"rfs"
	"rfs/client/internal/work"
)

// The client keeps bytes that write(2) took and the targets refused (no space, a soft mount's timeout), and tries them
// again:
//
//	fsync, close             try all of the file's, and fail as long as one is refused
//	recall of the lease      tries all of the file's, for some seconds
//	the file's next write    tries one of them first; if that is refused, the write fails and takes nothing
//	write-behind             tries the oldest of the client's; when it succeeds, the next
//
// A refused stripe keeps its place: bytes that are written to it meanwhile wait behind it, and readers see both. The
// client drops it when the file is closed or truncated, when the lease is recalled and the targets still refuse it,
// and when another file needs the memory. All handles of the file report bytes that are lost. Owed bytes
// (stripeio.Object.Owed) are dropped only when they are truncated.

// Losses counts how often bytes of a file were lost.
type Losses struct {
	Count    uint64
	Last     error // the cause of the latest loss
	Unsynced error // why refused bytes were lost, until a sync through any handle has reported it
}

// Note counts a loss.
func (l *Losses) Note(err error) { l.Count, l.Last = l.Count+1, err }

// Admit returns nil if the file may take more bytes. If some of its bytes were refused, it tries one stripe of them
// again.
func (f *File) Admit(ctx context.Context) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	b := f.refused()
	if b == nil {
		return nil
	}
	ctx, done := f.cache.cfg.Work.Call(ctx)
	defer done()
	b.waiters++
	defer b.leave()
	tries := b.tries
	f.retry(b)
	err := f.wait(ctx, func() bool { return b.tries > tries || f.err != nil })
	return cmp.Or(err, f.err, b.err)
}

// refused returns the first stripe that was refused and has not been written since, or nil.
func (f *File) refused() (first *Buffer) {
	if f.refusedCount == 0 {
		return nil
	}
	for _, b := range f.inFlight {
		if b.lastRefused > 0 && (first == nil || b.Stripe < first.Stripe) {
			first = b
		}
	}
	return first
}

// Refusal returns the error with which the targets have refused buffered bytes, or nil.
func (f *File) Refusal() error {
	if b := f.refused(); b != nil {
		return fmt.Errorf("write stripe %d of %v: %w", b.Stripe, f.Stripes().File, b.err)
	}
	return nil
}

// keepRefused keeps the refused buffer b for a later retry.
func (f *File) keepRefused(b *Buffer) {
	if b.lastRefused == 0 {
		f.refusedCount++
		f.cache.cfg.Logger.Warn("bytes of a file were refused: they are kept, and tried again", "inode", f.Stripes().File, "stripe", b.Stripe, "err", b.err)
	}
	b.lastRefused, b.resting = b.lastTry, true
	// The buffer counts as a stream's memory again. Otherwise the refused stripes of all streams would have to fit the
	// fixed budget, or be dropped.
	f.cache.setApart(b, b.Memory())
	f.cache.refused.push(b)
	f.cache.Kick()
}

// retry tries b again, if it is kept and retries are not suspended.
func (f *File) retry(b *Buffer) {
	if !f.suspended && f.err == nil && f.unlistRefused(b) {
		f.startAttempt(b)
	}
}

// unlistRefused removes b from the kept stripes, and reports whether it was one.
func (f *File) unlistRefused(b *Buffer) bool {
	if !b.resting {
		return false
	}
	b.resting = false
	f.cache.refused.remove(b)
	return true
}

// dropRefused drops the refused bytes of b. All handles of the file report it.
func (f *File) dropRefused(b *Buffer) {
	f.Lost.Note(fmt.Errorf("bytes of stripe %d of %v are lost: %w", b.Stripe, f.Stripes().File, b.err))
	f.Lost.Unsynced = f.Lost.Last
	f.cache.cfg.Counts.Lost.Inc()
	f.cache.cfg.Logger.Error("write-back failed: the bytes are lost", "inode", f.Stripes().File, "stripe", b.Stripe, "err", b.err)
	f.unlistRefused(b)
	f.endFlight(b)
	f.change.Broadcast()
}

// Recalled begins a recall, and GiveAway ends it. anew says that the recall takes a lease away, which restarts the
// grace period for refused bytes.
func (f *File) Recalled(anew bool) {
	if anew || f.recallsWaiting == 0 {
		f.keepUntil = time.Now().Add(f.cache.cfg.WriteBehind)
	}
	f.recallsWaiting++
}

// GiveAway writes all dirty bytes of a file whose lease was recalled. It retries refused bytes until keepUntil, and
// then drops them. When it returns, no write of these bytes is under way, nor of bytes that were queued behind them.
func (f *File) GiveAway(ctx context.Context) error {
	defer func() {
		f.mu.Lock()
		f.recallsWaiting--
		f.mu.Unlock()
	}()
	for {
		// A soft mount's Flush may time out before the attempts do.
		if err := f.Flush(ctx); err == nil && !f.mustWait() || err != nil && f.isBeyondWaiting() {
			return err
		}
		if err := work.Pause(ctx, 100*time.Millisecond, nil); err != nil {
			return err
		}
	}
}

// isBeyondWaiting reports whether the file has failed, or has its lease again.
func (f *File) isBeyondWaiting() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.err != nil || f.owner.Alone()
}

// mustWait reports whether a recall has to wait for refused bytes. It drops them once keepUntil has passed.
func (f *File) mustWait() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	over := !time.Now().Before(f.keepUntil) && !f.Stripes().Owed.Load()
	if f.refused() == nil || over && f.owner.Alone() {
		return false
	}
	if over {
		for _, b := range f.inFlight {
			if b.resting && !errors.Is(b.err, rfs.ErrSessionLost) { // as in Land
				f.dropRefused(b)
			}
		}
	}
	return true
}

// Suspend writes all dirty bytes, and returns when no attempt is under way. Refused bytes are not retried until
// Resume, which the caller must call even after an error. No program's write may be under way.
func (f *File) Suspend(ctx context.Context) error {
	if err := f.Flush(ctx); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.suspended = f.refusedCount > 0; !f.suspended {
		return nil
	}
	return f.wait(ctx, func() bool {
		for _, b := range f.inFlight {
			if !b.resting {
				return false
			}
		}
		return true
	})
}

// Resume ends Suspend.
func (f *File) Resume() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.suspended {
		f.suspended = false
		for _, b := range f.inFlight {
			f.retry(b)
		}
	}
}
