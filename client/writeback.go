package client

import (
	"context"
	"errors"
	"sync"
	"time"

	"rfs"
	"rfs/client/internal/work"
)

// The way of a stripe's buffer to the targets:
//
//	dirty       bytes arrive; the buffer is in inode.dirty and in the client's dirtyList
//	launch      it is full, or old, or memory, flush or a write that waits asks: no more bytes arrive
//	in flight   a goroutine writes the stripe (plan.go)
//	land        the buffer ends, or the targets refused it, and the client keeps it (refused.go)

// A dirtyList is the buffers with dirty bytes that are not in flight, oldest first.
type dirtyList struct {
	mu             sync.Mutex // may be taken inside an inode's mu
	oldest, newest *stripeBuf
}

func (d *dirtyList) push(b *stripeBuf) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b.older = d.newest
	if b.older != nil {
		b.older.newer = b
	} else {
		d.oldest = b
	}
	d.newest = b
}

func (d *dirtyList) remove(b *stripeBuf) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.older != nil {
		b.older.newer = b.newer
	} else {
		d.oldest = b.newer
	}
	if b.newer != nil {
		b.newer.older = b.older
	} else {
		d.newest = b.older
	}
	b.older, b.newer = nil, nil
}

// markDirty notes that b has dirty bytes. mu is held.
func (ino *inode) markDirty(b *stripeBuf) {
	if b.listed {
		return
	}
	b.listed, b.pins, b.dirtySince = true, 1, time.Now()
	ino.stripes.WillSend(b.Stripe)
	ino.fs.dirty.push(b)
}

// detach removes b from the dirty set and from the list. mu is held.
func (ino *inode) detach(b *stripeBuf) {
	delete(ino.dirty, b.Stripe)
	if !b.listed {
		b.pins = 1 // it never had a byte
		return
	}
	ino.fs.dirty.remove(b)
}

// dropDirty drops b with its bytes. mu is held.
func (ino *inode) dropDirty(b *stripeBuf) {
	ino.detach(b)
	b.tries, b.err = b.tries+1, ErrClosed // ends the wait of a write
	b.unpin()
}

// launchOldest launches the buffer that has been dirty longest, of those that need not wait for a slow target. It returns 0 if there is none.
func (fs *FS) launchOldest() int {
	return fs.launchOlder(time.Now().Add(time.Hour), 1, func(b *stripeBuf) bool { return b.ino.stripes.Delayed(b.Stripe, &b.delayed) })
}

// makeRoom launches the buffer that has been dirty longest, because a writer waits for memory. It returns 0 if that brings none. While
// stripes wait for their turn to be sent, another one would only leave earlier than it must, with fewer bytes.
func (fs *FS) makeRoom() int {
	if fs.refused.trying.Load() > 0 && fs.targets.WindowFull() {
		return 1
	}
	return fs.launchOldest()
}

// launchOlder launches at most n buffers that became dirty before t, but for those that pass returns true for. It returns how many.
func (fs *FS) launchOlder(t time.Time, n int, pass func(*stripeBuf) bool) (done int) {
	for done < n {
		fs.dirty.mu.Lock()
		b := fs.dirty.oldest
		// A buffer that waits behind one in flight is passed over: it follows by itself.
		for b != nil && (b.queued || pass(b)) {
			b = b.newer
		}
		var ino *inode
		var stripe uint32
		if b != nil && b.dirtySince.Before(t) {
			ino, stripe = b.ino, b.Stripe
		}
		fs.dirty.mu.Unlock()
		if ino == nil {
			return done
		}
		ino.mu.Lock()
		if b := ino.dirty[stripe]; b != nil && b.listed {
			ino.launch(b)
		}
		ino.mu.Unlock()
		done++
	}
	return done
}

// writeBehind writes bytes that have been dirty for Config.WriteBehind.
func (fs *FS) writeBehind() {
	for work.Pause(fs.ctx, fs.cfg.WriteBehind/2, nil) == nil {
		fs.launchOlder(time.Now().Add(-fs.cfg.WriteBehind), 1<<20, func(*stripeBuf) bool { return false })
		fs.retryOldest()
		fs.dropSynced()
	}
}

// launch begins to write b, or has it follow the stripe's buffer that is in flight. mu is held.
func (ino *inode) launch(b *stripeBuf) {
	if first := ino.inFlight[b.Stripe]; first != nil {
		ino.fs.dirty.mu.Lock()
		b.queued = true
		ino.fs.dirty.mu.Unlock()
		ino.retry(first)
		return
	}
	ino.detach(b)
	ino.inFlight[b.Stripe] = b
	ino.fly(b)
}

// launchAll launches all buffers of the file. mu is held.
func (ino *inode) launchAll() {
	for _, b := range ino.dirty {
		if b.listed {
			ino.launch(b)
		}
	}
}

// fly begins a try to write b. mu is held.
func (ino *inode) fly(b *stripeBuf) {
	p := ino.plan(b)
	ino.tries++
	b.lastTry = ino.tries
	ino.fs.refused.trying.Add(1)
	ino.fs.work.Go(func() { ino.land(b, ino.writeStripe(b, p)) })
}

// land ends a try to write b.
func (ino *inode) land(b *stripeBuf, err error) {
	fs := ino.fs
	ino.stripes.NoteWriteBack(err)
	ino.mu.Lock()
	ino.readGens++ // bytes that were read ahead are older than these
	again := b.err != nil && err == nil
	b.tries, b.err = b.tries+1, err
	switch {
	case err == nil, ino.gone != nil, ino.opens == 0: // the last close has reported that the bytes are refused
		ino.endFlight(b)
	case !b.mustKeep: // all writes that have bytes in b wait for it, and fail
		ino.endFlight(b)
	case errors.Is(err, rfs.ErrSessionLost): // the client is about to hear of that, and then saves the bytes for its next session
		ino.keepRefused(b)
	case !ino.keepsBuffer(b) && !ino.stripes.Owed.Load() && (ino.recallsWaiting == 0 || !time.Now().Before(ino.keepUntil)): // other clients may have written there since
		ino.dropRefused(b)
	default:
		ino.keepRefused(b)
	}
	ino.change.Broadcast()
	ino.mu.Unlock()
	if again {
		fs.retryOldest()
	}
	left := fs.refused.trying.Add(-1)
	if fs.memWaiters.Load() > 0 && fs.makeRoom() == 0 && left == 0 {
		fs.refused.wake()
	}
}

// endFlight ends the flight of b, and launches the buffer that waits behind it. mu is held.
func (ino *inode) endFlight(b *stripeBuf) {
	delete(ino.inFlight, b.Stripe)
	if b.lastRefused > 0 {
		ino.refusedCount--
	}
	if next := ino.dirty[b.Stripe]; next != nil && next.queued {
		ino.launch(next)
	}
	b.unpin()
}

// flush writes all bytes that are dirty now, and waits for the targets. It keeps bytes that they refuse: File.report tells of these.
func (ino *inode) flush(ctx context.Context) error {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	ino.mu.Lock()
	defer ino.mu.Unlock()
	upTo, began := ino.lastSerial, ino.tries
	for _, b := range ino.inFlight {
		ino.retry(b)
	}
	ino.launchAll()
	old := func(m map[uint32]*stripeBuf) bool {
		for stripe, b := range m {
			first := ino.inFlight[stripe]
			if !b.listed || b.serial > upTo || first != nil && first.lastRefused > began {
				continue
			}
			if first != nil {
				ino.retry(first) // the try that failed had begun before
			}
			return true
		}
		return false
	}
	err := ino.wait(ctx, func() bool { return ino.gone != nil || !old(ino.dirty) && !old(ino.inFlight) })
	if err == nil {
		err = ino.gone
	}
	return err
}
