package client

import (
	"context"
	"math"
	"time"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/filestate"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// When other clients use a file, too, and some write it, this client may still have ranges of it for itself. What it writes there it keeps in
// memory, as if the file were its own.
//
//	useRange       before a write, and with the question for the size before a read: the service has others write and give back what they have there
//	pattern        asks for the next ranges, too, when a program writes one record after the other, or each n-th one
//	rangesWanted   another client needs bytes of which this one has a lease: it writes what it has, and gives all leases of the file back
//	writeThrough   nobody gets a lease for now: each write waits for the targets

// maxRanges is how many separate ranges of a file the client may hold. It then writes its bytes and gives all back.
const maxRanges = 4096

// rangeLeases asks the metadata service for the use of parts of a shared file. fileState.grants holds the leases.
//
// Invariant: before the client reads or writes bytes of which it has no lease, other clients have written what they had
// buffered there.
type rangeLeases struct {
	*fileState
	attrs *reporter
}

// inUse reports whether the clients of the file have leases of ranges. mu is held.
func (rl *rangeLeases) inUse() bool {
	return rl.fs.complete && !rl.grants.Cached() && rl.fs.Map().Has(placement.Version2)
}

// beforeWrite precedes a write from off to end. It returns when no other client keeps bytes there, with grant.Holder.Returns. If that has
// changed when the bytes are written, others may have truncated the file since, and the write must wait, and report the size.
func (rl *rangeLeases) beforeWrite(ctx context.Context, p *filestate.Pattern, off, end int64) (returns uint64, err error) {
	rl.mu.Lock()
	last, shares := p.Write(off, end), rl.inUse()
	if shares && p.Strided() {
		rl.launchPassed(last, off)
	}
	if !shares || rl.grants.MayBuffer(off, end) || rl.grants.WritesThrough(time.Now()) {
		defer rl.mu.Unlock()
		return rl.grants.Returns, nil
	}
	use := attr.RangeUse{Range: attr.Range{From: off, To: end}, Write: !rl.fs.cfg.NoCache, More: p.Predict()}
	if len(rl.grants.Ranges()) >= maxRanges {
		rl.grants.DropRanges()
		use.Returned = rl.grants.Returned
	}
	rl.mu.Unlock()
	if use.Returned > 0 {
		if err := rl.buffers.Flush(ctx); err != nil {
			return 0, err
		}
	}
	if _, err := rl.ask(ctx, use); err != nil {
		return 0, err
	}
	rl.mu.Lock()
	defer rl.mu.Unlock()
	return rl.grants.Returns, nil
}

// ask asks the service for the use of a range, and takes over its answer. It returns the attributes as the service had them.
func (rl *rangeLeases) ask(ctx context.Context, use attr.RangeUse) (attr.Attr, error) {
	ctx, done := rl.fs.work.Call(ctx)
	defer done()
	sent := time.Now()
	a, lease, err := rl.fs.meta.UseRange(ctx, rl.id, use)
	if err != nil {
		return a, err
	}
	rl.attrs.merge(new(a))
	rl.mu.Lock()
	defer rl.mu.Unlock()
	if rl.grants.AddRanges(lease, sent) {
		rl.fs.counts.Ranges.Add(int64(len(lease.Held)))
	}
	return a, nil
}

// askAlone asks once a second whether this client may cache the whole file again. A client that stays within its ranges gets no other answer that would say so.
func (rl *rangeLeases) askAlone() {
	rl.mu.Lock()
	ask := len(rl.grants.Ranges()) > 0 && rl.grants.AskAlone(time.Now())
	rl.mu.Unlock()
	if ask {
		_, _ = rl.attrs.refresh(rl.fs.ctx) // after an error it asks again
	}
}

// writeThrough has all clients write what they keep of a shared file. For some time nobody keeps bytes of it any more.
func (rl *rangeLeases) writeThrough(ctx context.Context) error {
	rl.mu.Lock()
	shares := rl.inUse()
	rl.mu.Unlock()
	if !shares {
		return nil
	}
	_, err := rl.ask(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Through: true})
	return err
}

// announcePages tells the service that the kernel is about to keep pages of a shared file. Until the client closes it, all write through.
func (rl *rangeLeases) announcePages(ctx context.Context) error {
	rl.mu.Lock()
	ask := rl.inUse() && !rl.grants.Pages
	if ask {
		rl.grants.SetPages(true)
	}
	rl.mu.Unlock()
	if !ask {
		return nil
	}
	_, err := rl.ask(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Pages: true})
	if err != nil {
		rl.mu.Lock()
		rl.grants.SetPages(false)
		rl.mu.Unlock()
	}
	return err
}

// rangesWanted gives all range leases of a file back, because another client is about to use some of these bytes.
func (fs *FS) rangesWanted(id rfs.InodeID, number uint64) (pages bool) {
	ino := fs.lookupOpen(id)
	if ino == nil {
		return false
	}
	ino.mu.Lock()
	pages = ino.grants.Pages
	if ino.grants.RecallRanges(number) {
		fs.counts.Recalls.Inc()
		ino.appender.recalled(time.Now())
	}
	ino.buffers.Recalled(false)
	ino.mu.Unlock()
	ino.tellAll()
	return pages
}

// sizeForRead returns the file's size as a read from off to end must see it. No other client keeps bytes there then.
func (rl *rangeLeases) sizeForRead(ctx context.Context, off, end int64) (int64, error) {
	rl.mu.Lock()
	size, own, shares := rl.size.Now(), rl.size.UnreportedEnd(), rl.inUse()
	cached := rl.grants.Cached() || end <= size && rl.grants.Ranges().Covers(off, end)
	rl.mu.Unlock()
	if cached && rl.fs.leaseHolds() {
		return size, nil
	}
	if shares {
		a, err := rl.ask(ctx, attr.RangeUse{Range: attr.Range{From: off, To: end}})
		rl.mu.Lock()
		defer rl.mu.Unlock()
		// A later answer may have overtaken this one, with the size of bytes that another client keeps under a new lease.
		return min(rl.size.Now(), max(a.Size, own)), err
	}
	// The others write through: the metadata service knows the size of every write that returned.
	a, err := rl.attrs.refresh(ctx)
	return a.Size, err
}

// launchPassed launches the stripes of a program's last write when its next one, a step further, begins behind them. Of such a stripe the client has
// all that it has leases of. mu is held.
func (rl *rangeLeases) launchPassed(last attr.Range, next int64) {
	size := rl.layout.StripeSize()
	for at := last.From / size; at < next/size && at*size < last.To; at++ {
		if b := rl.buffers.Dirty(uint32(at)); b != nil && !rl.stripes().Apart() && rl.hasAllLeased(b) {
			b.Passed = true
			rl.buffers.Launch(b)
		}
	}
}

// hasAllLeased reports whether all bytes of the stripe of which the client has leases are in b. mu is held.
func (rl *rangeLeases) hasAllLeased(b *cache.Buffer) bool {
	size := rl.layout.StripeSize()
	start, held := b.Start(), rl.grants.Ranges()
	for i := held.Find(start); i < len(held) && held[i].Off < start+size; i++ {
		off, end := max(held[i].Off, start), min(held[i].End, start+size)
		if !b.Covers(off-start, int(end-off)) {
			return false
		}
	}
	return true
}
