package client

import (
	"rfs/client/internal/stripeio"
	"rfs/raftmeta/attr"
	"rfs/transport/wire"
)

// plan is what kind of version carries a stripe's dirty bytes.
type plan struct {
	stripeio.Plan
	// changes says that other clients may know the file with other bytes.
	changes bool
	// gaps says that the bytes may lie behind a hole of which the metadata service has not heard.
	gaps bool
}

// plan chooses a Full version if b has every byte of the stripe, or if the missing ones are
// surely zeros and a Full version moves no more bytes than a Partial one. mu is held.
func (ino *inode) plan(b *stripeBuf) plan {
	start := int64(b.Stripe) * ino.layout.StripeSize()
	exclusive := ino.cache == attr.CacheReadWrite
	p := plan{Plan: stripeio.Plan{Kind: wire.Partial, Together: b.passed && ino.keepsBuffer(b), Masks: !b.passed}}
	switch {
	case b.Full():
		p.Plan = stripeio.Plan{Kind: wire.Full, All: true}
		ino.hidden.whole = start + ino.layout.StripeSize()
	case exclusive && start >= ino.zerosFrom && stripeio.CheaperFull(&b.Buffer):
		p.Plan = stripeio.Plan{Kind: wire.Full, All: start < ino.emptyFrom}
	}
	p.changes = ino.reportedSize > 0 && !ino.stripes.Owed.Load() // reports wait for owed bytes
	p.gaps = ino.hidden.gaps && !ino.filled.Gaps && !ino.stripes.Owed.Load()
	end := start + b.End()
	ino.zerosFrom = max(ino.zerosFrom, end)
	if ino.emptyFrom < end {
		ino.emptyFrom = end
	}
	return p
}

// writeStripe writes the bytes of b, which do not change any more, and returns when they are committed.
func (ino *inode) writeStripe(b *stripeBuf, p plan) error {
	fs := ino.fs
	ctx, done := fs.work.Call(fs.ctx)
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
	return ino.stripes.Write(ctx, &b.Buffer, p.Plan)
}

// launchPassed launches the stripes of a program's last write when its next one, a step further, begins behind them. Of such a stripe the client has
// all that it has leases of. mu is held.
func (ino *inode) launchPassed(last pattern, next int64) {
	size := ino.layout.StripeSize()
	for at := last.off / size; at < next/size && at*size < last.end; at++ {
		if b := ino.dirty[uint32(at)]; b != nil && b.listed && !ino.stripes.Apart() && ino.hasAllHeld(b) {
			b.passed = true
			ino.launch(b)
		}
	}
}

// hasAllHeld reports whether all bytes of the stripe of which the client has leases are in b. mu is held.
func (ino *inode) hasAllHeld(b *stripeBuf) bool {
	size := ino.layout.StripeSize()
	start, held := int64(b.Stripe)*size, ino.ranges.held
	for i := held.Find(start); i < len(held) && held[i].Off < start+size; i++ {
		off, end := max(held[i].Off, start), min(held[i].End, start+size)
		if !b.Covers(off-start, int(end-off)) {
			return false
		}
	}
	return true
}
