package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// The client keeps bytes that write(2) took and the targets refused (no space, a soft mount's timeout), and tries them again:
//
//	fsync, close             try all of the file's, and fail as long as one is refused
//	recall of the lease      tries all of the file's, for some seconds
//	the file's next write    tries one of them first; if that is refused, the write fails and takes nothing
//	write-behind             tries the oldest of the client's; when it succeeds, the next
//
// A refused stripe keeps its place: bytes that are written to it meanwhile gather behind it, and readers see both. The client drops
// it when the file is closed or truncated, when the lease is recalled and the targets still refuse it, and when another file
// needs the memory. All handles of the file report bytes that are lost. Bytes that the client owes (held.go) are dropped only when they are truncated.

// refusedStripes are the buffers that the targets refused and that no try is writing now.
type refusedStripes struct {
	dirtyList
	trying atomic.Int64 // tries under way, of all stripes

	// guarded by mu
	stalled context.Context // ends when no try is under way and somebody waits for memory
	stall   context.CancelFunc
}

func (k *refusedStripes) init() { k.stalled, k.stall = context.WithCancel(context.Background()) }

// wake ends the contexts of watch: writers that wait for memory look again.
func (k *refusedStripes) wake() {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.stall()
	k.init()
}

// watch returns a context that ends with ctx or with the next wake.
func (k *refusedStripes) watch(ctx context.Context) (context.Context, context.CancelFunc) {
	k.mu.Lock()
	stalled := k.stalled
	k.mu.Unlock()
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(stalled, cancel)
	return ctx, func() { stop(); cancel() }
}

// admit returns nil if the file may take more bytes. If some of its bytes were refused, it tries one stripe of them again.
func (ino *inode) admit(ctx context.Context) error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	b := ino.refused()
	if b == nil {
		return nil
	}
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	b.waiters++
	defer b.leave()
	tries := b.tries
	ino.retry(b)
	err := ino.wait(ctx, func() bool { return b.tries > tries || ino.gone != nil })
	switch {
	case err != nil:
		return err
	case ino.gone != nil:
		return ino.gone
	}
	return b.err
}

// refused returns the first stripe that was refused and has not been written since, or nil. mu is held.
func (ino *inode) refused() (first *stripeBuf) {
	if ino.refusedCount == 0 {
		return nil
	}
	for _, b := range ino.inFlight {
		if b.lastRefused > 0 && (first == nil || b.Stripe < first.Stripe) {
			first = b
		}
	}
	return first
}

// refusal returns why the targets do not have bytes that the file took, or nil. mu is held.
func (ino *inode) refusal() error {
	if b := ino.refused(); b != nil {
		return fmt.Errorf("write stripe %d of %v: %w", b.Stripe, ino.id, b.err)
	}
	return nil
}

// currentRefusal is refusal for callers without mu.
func (ino *inode) currentRefusal() error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.refusal()
}

// keepRefused puts b, which was refused, aside. mu is held.
func (ino *inode) keepRefused(b *stripeBuf) {
	if b.lastRefused == 0 {
		ino.refusedCount++
		ino.fs.log.Warn("bytes of a file were refused: they are kept, and tried again", "inode", ino.id, "stripe", b.Stripe, "err", b.err)
	}
	b.lastRefused, b.resting = b.lastTry, true
	ino.fs.refused.push(b)
}

// retry tries b again, if it is kept and the file's stripes are not held. mu is held.
func (ino *inode) retry(b *stripeBuf) {
	if !ino.retriesHeld && ino.gone == nil && ino.unlistRefused(b) {
		ino.fly(b)
	}
}

// unlistRefused removes b from the kept stripes, and reports whether it was one. mu is held.
func (ino *inode) unlistRefused(b *stripeBuf) bool {
	if !b.resting {
		return false
	}
	b.resting = false
	ino.fs.refused.remove(b)
	return true
}

// giveAway writes all dirty bytes of a file whose lease was recalled. The other client waits for refused ones, too, until
// ino.keepUntil. Then they are lost. When giveAway returns, no try to write them is under way any more, nor one of bytes that had
// waited behind them.
func (ino *inode) giveAway(ctx context.Context) error {
	defer func() {
		ino.mu.Lock()
		ino.recallsWaiting--
		ino.mu.Unlock()
	}()
	for {
		if err := ino.flush(ctx); err != nil || !ino.mustWait() {
			return err
		}
		if err := work.Pause(ctx, 100*time.Millisecond, nil); err != nil {
			return err
		}
	}
}

// mustWait reports whether a recall has to wait for refused bytes. It drops them when their time is over.
func (ino *inode) mustWait() bool {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	over := !time.Now().Before(ino.keepUntil) && !ino.stripes.Owed.Load()
	if ino.refused() == nil || over && ino.cache == attr.CacheReadWrite {
		return false
	}
	if over {
		for _, b := range ino.inFlight {
			if b.resting && !errors.Is(b.err, rfs.ErrSessionLost) { // as in land
				ino.dropRefused(b)
			}
		}
	}
	return true
}

// dropRefused drops the refused bytes of b. All handles of the file report it. mu is held.
func (ino *inode) dropRefused(b *stripeBuf) {
	ino.lastLoss = fmt.Errorf("bytes of stripe %d of %v are lost: %w", b.Stripe, ino.id, b.err)
	ino.losses++
	ino.unsyncedLoss = ino.lastLoss
	ino.fs.counts.Lost.Inc()
	ino.fs.log.Error("write-back failed: the bytes are lost", "inode", ino.id, "stripe", b.Stripe, "err", b.err)
	ino.unlistRefused(b)
	ino.endFlight(b)
	ino.change.Broadcast()
}

// forgive forgets that bytes were lost. The file was truncated to nothing, so that they do not matter any more.
func (ino *inode) forgive() {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.unsyncedLoss = nil
}

// retryOldest tries the stripe again that was refused first.
func (fs *FS) retryOldest() {
	fs.withOldest(func(*stripeBuf) bool { return true }, (*inode).retry)
}

// dropOldestRefused drops the stripe that was refused first of those that no program relies on, and reports whether there was one.
func (fs *FS) dropOldestRefused() bool {
	return fs.withOldest(func(b *stripeBuf) bool { return !b.ino.stripes.Owed.Load() }, func(ino *inode, b *stripeBuf) {
		if b.resting {
			ino.dropRefused(b)
		}
	})
}

// withOldest calls f for the stripe that was refused first of those that pick returns true for, with its inode's mu held. It reports whether there
// was one.
func (fs *FS) withOldest(pick func(*stripeBuf) bool, f func(*inode, *stripeBuf)) bool {
	fs.refused.mu.Lock()
	b := fs.refused.oldest
	for b != nil && !pick(b) {
		b = b.newer
	}
	if b == nil {
		fs.refused.mu.Unlock()
		return false
	}
	ino, stripe := b.ino, b.Stripe
	fs.refused.mu.Unlock()
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if b := ino.inFlight[stripe]; b != nil {
		f(ino, b)
	}
	return true
}

// dirtyMemory waits for memory for stripe buffers, and writes the oldest ones to get some. When refused stripes have all of it,
// writes to a pool that refuses bytes fail, and writes to other pools get the memory of the stripe that was refused first.
func (fs *FS) dirtyMemory(ctx context.Context, o *stripeio.Object, stripe uint32, n int) (transport.Buf, error) {
	ctx, done := fs.work.Call(ctx)
	defer done()
	spare := o.Beside(stripe)
	if spare() {
		if buf, ok := fs.spareMem.TryGet(n); ok {
			return buf, nil
		}
	}
	fs.memWaiters.Add(1)
	defer fs.memWaiters.Add(-1)
	for {
		wait, end := fs.refused.watch(ctx)
		if fs.makeRoom() == 0 && fs.refused.trying.Load() == 0 {
			if buf, ok := fs.dirtyMem.TryGet(n); ok {
				end()
				return buf, nil
			}
			if _, err := o.Refusal(); err != nil {
				end()
				return nil, err
			}
			if fs.dropOldestRefused() {
				end()
				continue
			}
		}
		buf, err := fs.dirtyMem.GetOr(wait, n, spare)
		stalled := wait.Err() != nil
		end()
		switch {
		case err == nil:
			return buf, nil
		case ctx.Err() != nil:
			return nil, context.Cause(ctx)
		case !stalled:
			return nil, err
		}
	}
}

// holdRetries writes all dirty bytes. Refused ones are not tried again until release is called. io is held alone.
func (ino *inode) holdRetries(ctx context.Context) (release func(), err error) {
	if err := ino.flush(ctx); err != nil {
		return nil, err
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.refusedCount == 0 {
		return func() {}, nil
	}
	ino.retriesHeld = true
	release = func() {
		ino.mu.Lock()
		defer ino.mu.Unlock()
		ino.retriesHeld = false
		for _, b := range ino.inFlight {
			ino.retry(b)
		}
	}
	err = ino.wait(ctx, func() bool {
		for _, b := range ino.inFlight {
			if !b.resting {
				return false
			}
		}
		return true
	})
	if err != nil {
		ino.mu.Unlock()
		release()
		ino.mu.Lock()
	}
	return release, err
}

// cut drops the dirty and the refused bytes from off to end, which are about to be zeros. io is held alone.
func (ino *inode) cut(off, end int64) {
	ino.stripes.DropCopies()
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if run := &ino.filled.run; off < run.Last && run.Last <= end {
		run.Last = 0
	}
	for _, b := range ino.dirty {
		if b.listed && b.Cut(off, end) {
			ino.dropDirty(b)
		}
	}
	for _, b := range ino.inFlight {
		if b.resting && b.Cut(off, end) {
			ino.unlistRefused(b)
			ino.endFlight(b)
		}
	}
}
