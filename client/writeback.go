package client

import (
	"context"
	"errors"

	"rfs/client/internal/cache"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/grant"
	"rfs/transport/wire"
)

// The cache decides when a buffer is written (package cache). The inode is its Owner, and decides how.

// Send begins a try to write b. mu is held.
func (ino *inode) Send(b *cache.Buffer) {
	p := ino.plan(b)
	ino.fs.work.Go(func() { ino.buffers.Land(b, ino.writeStripe(b, p)) })
}

// Alone reports whether this client has the file's write lease. mu is held.
func (ino *inode) Alone() bool { return ino.lease.Mode == grant.Write }

// IsOpen reports whether the file has a handle. mu is held.
func (ino *inode) IsOpen() bool { return ino.opens > 0 }

// blank says where a file's targets have no bytes. That is true only while no other client can write, so it counts with CacheReadWrite only.
type blank struct {
	zerosFrom int64 // from here on all bytes read as zeros
	emptyFrom int64 // from here on no version was ever stored
}

// A plan says how a buffer is written, and what the metadata service must hear first.
type plan struct {
	stripeio.Plan
	// changes says that other clients may know the file with other bytes.
	changes bool
	// gaps says that the bytes may lie behind a hole of which the metadata service has not heard.
	gaps bool
	// shared is not nil if extents may have some of the bytes.
	shared *redirection
}

// plan chooses a Full version if b has every byte of the stripe, or if the missing ones are
// surely zeros and a Full version moves no more bytes than a Partial one. mu is held.
func (ino *inode) plan(b *cache.Buffer) plan {
	start := b.Start()
	p := plan{Plan: stripeio.Plan{Kind: wire.Partial, Together: b.Passed && ino.Keeps(b), Masks: !b.Passed}}
	switch {
	case b.Full():
		p.Plan = stripeio.Plan{Kind: wire.Full, All: true}
		ino.hidden.whole = start + ino.layout.StripeSize()
	case ino.Alone() && start >= ino.blank.zerosFrom && stripeio.CheaperFull(&b.Buffer):
		p.Plan = stripeio.Plan{Kind: wire.Full, All: start < ino.blank.emptyFrom}
	}
	p.changes = ino.size.reported > 0 && !ino.stripes().Owed.Load() // the report of a closed new file waits for its bytes
	p.gaps = ino.hidden.gaps && !ino.filled.Gaps && !ino.stripes().Owed.Load()
	p.shared = ino.redirectionOf(b)
	end := start + b.End()
	ino.blank = blank{max(ino.blank.zerosFrom, end), max(ino.blank.emptyFrom, end)}
	return p
}

// writeStripe writes the bytes of b, which do not change any more, and returns when they are committed.
func (ino *inode) writeStripe(b *cache.Buffer, p plan) error {
	fs := ino.fs
	ctx, done := fs.work.Call(&ino.stripes().WriteBack)
	defer done()
	if p.gaps {
		if err := ino.reportGaps(ctx); err != nil {
			return err
		}
	}
	if p.changes || p.gaps { // an old checkpoint goes only when the new one is there
		if err := fs.meta.Precede(ctx, ino.id); err != nil {
			return err
		}
	}
	if p.shared != nil {
		return ino.writeRedirected(ctx, b, p.shared, p.Plan)
	}
	return ino.stripes().Write(ctx, &b.Buffer, p.Plan)
}

// launchPassed launches the stripes of a program's last write when its next one, a step further, begins behind them. Of such a stripe the client has
// all that it has leases of. mu is held.
func (ino *inode) launchPassed(last pattern, next int64) {
	size := ino.layout.StripeSize()
	for at := last.off / size; at < next/size && at*size < last.end; at++ {
		if b := ino.buffers.Dirty(uint32(at)); b != nil && !ino.stripes().Apart() && ino.hasAllHeld(b) {
			b.Passed = true
			ino.buffers.Launch(b)
		}
	}
}

// hasAllHeld reports whether all bytes of the stripe of which the client has leases are in b. mu is held.
func (ino *inode) hasAllHeld(b *cache.Buffer) bool {
	size := ino.layout.StripeSize()
	start, held := b.Start(), ino.ranges
	for i := held.Find(start); i < len(held) && held[i].Off < start+size; i++ {
		off, end := max(held[i].Off, start), min(held[i].End, start+size)
		if !b.Covers(off-start, int(end-off)) {
			return false
		}
	}
	return true
}

// flushAll writes all bytes that are dirty now, and fails while the targets refuse some.
func (ino *inode) flushAll(ctx context.Context) error {
	return errors.Join(ino.buffers.Flush(ctx), ino.refusal())
}

// refusal returns why the targets do not have bytes that the file took, or nil.
func (ino *inode) refusal() error {
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.buffers.Refusal()
}

// writeBehind writes bytes that have been dirty for Config.WriteBehind.
func (fs *FS) writeBehind() {
	for work.Pause(fs.ctx, fs.cfg.WriteBehind/2, nil) == nil {
		fs.cache.WriteBehind()
		fs.dropSynced()
	}
}
