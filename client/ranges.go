package client

import (
	"context"
	"math"
	"time"

	"rfs"
	"rfs/client/internal/cache"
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

const (
	// maxRanges is how many separate ranges of a file the client may have. It then writes its bytes, and gives them all back.
	maxRanges = 4096
	// maxAsked is the most ranges that the client asks for before it writes there, and maxSequel the most bytes in one of them.
	maxAsked, maxSequel = 256, 1 << 30
)

// dropRanges forgets all leases. The client has no bytes that only it knows, or alone uses the file. mu is held.
func (ino *inode) dropRanges() {
	ino.ranges = nil
	ino.lease.ReturnAll()
}

// keeps reports whether this client alone uses the bytes from off to end, so that it may keep what it writes there. mu is held.
func (ino *inode) keeps(off, end int64) bool {
	return ino.Alone() || ino.ranges.Covers(off, end)
}

// Keeps is keeps for all bytes in b. mu is held.
func (ino *inode) Keeps(b *cache.Buffer) bool {
	if ino.Alone() {
		return true
	}
	for off, end := range b.Ranges {
		if !ino.ranges.Covers(off, end) {
			return false
		}
	}
	return true
}

// sharesRanges reports whether the clients of the file have leases of ranges. mu is held.
func (ino *inode) sharesRanges() bool {
	return ino.fs.complete && !ino.cached() && ino.fs.Map().Has(placement.Version2)
}

// useRange precedes a write from off to end. It returns when no other client keeps bytes there, with grant.Holder.Returns. If that has
// changed when the bytes are written, others may have truncated the file since, and the write must wait, and report the size.
func (ino *inode) useRange(ctx context.Context, p *pattern, off, end int64) (returns uint64, err error) {
	ino.mu.Lock()
	last, shares := p.note(off, end), ino.sharesRanges()
	if shares && p.strided() {
		ino.launchPassed(last, off)
	}
	if !shares || ino.keeps(off, end) || ino.lease.WritesThrough(time.Now()) {
		defer ino.mu.Unlock()
		return ino.lease.Returns, nil
	}
	use := attr.RangeUse{Range: attr.Range{From: off, To: end}, Write: !ino.fs.cfg.NoCache, More: p.sequel()}
	if len(ino.ranges) >= maxRanges {
		ino.dropRanges()
		use.Returned = ino.lease.Returned
	}
	ino.mu.Unlock()
	if use.Returned > 0 {
		if err := ino.buffers.Flush(ctx); err != nil {
			return 0, err
		}
	}
	if _, err := ino.askRange(ctx, use); err != nil {
		return 0, err
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	return ino.lease.Returns, nil
}

// askRange asks the service for the use of a range, and takes over its answer. It returns the attributes as the service had them.
func (ino *inode) askRange(ctx context.Context, use attr.RangeUse) (attr.Attr, error) {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	sent := time.Now()
	a, lease, err := ino.fs.meta.UseRange(ctx, ino.id, use)
	if err != nil {
		return a, err
	}
	ino.merge(new(a))
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if ino.lease.Leased(lease.Number, lease.Through, sent) {
		ino.fs.counts.Ranges.Add(int64(len(lease.Held)))
		for _, x := range lease.Held {
			ino.ranges.Add(x.From, x.To)
		}
	}
	return a, nil
}

// askAlone asks once a second whether this client may cache the whole file again. A client that stays within its ranges gets no other answer that would say so.
func (ino *inode) askAlone() {
	ino.mu.Lock()
	ask := len(ino.ranges) > 0 && ino.lease.AskAlone(time.Now())
	ino.mu.Unlock()
	if ask {
		_, _ = ino.refresh(ino.fs.ctx) // after an error it asks again
	}
}

// writeThrough has all clients write what they keep of a shared file. For some time nobody keeps bytes of it any more.
func (ino *inode) writeThrough(ctx context.Context) error {
	ino.mu.Lock()
	shares := ino.sharesRanges()
	ino.mu.Unlock()
	if !shares {
		return nil
	}
	_, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Through: true})
	return err
}

// keepPages tells the service that the kernel is about to keep pages of a shared file. Until the client closes it, all write through.
func (ino *inode) keepPages(ctx context.Context) error {
	ino.mu.Lock()
	ask := ino.sharesRanges() && !ino.lease.Pages
	ino.lease.Pages = ino.lease.Pages || ask
	ino.mu.Unlock()
	if !ask {
		return nil
	}
	_, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Pages: true})
	if err != nil {
		ino.mu.Lock()
		ino.lease.Pages = false
		ino.mu.Unlock()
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
	pages = ino.lease.Pages
	if len(ino.ranges) > 0 {
		fs.counts.Recalls.Inc()
		ino.appends.recalled(time.Now())
	}
	ino.ranges = nil
	ino.lease.Return(number)
	ino.buffers.Recalled(false)
	ino.mu.Unlock()
	ino.tellAll()
	return pages
}

// pattern is how a program writes through a handle: its last write, and how many before that were like it.
type pattern struct {
	off, end int64
	step     int64
	run      int
	follows  bool // the write is the first, or begins where the one before ended
}

// appending stands for the pattern of all handles that append. It never changes.
var appending = pattern{follows: true}

// note takes note of a write, and returns the pattern as it was before. p may be nil.
func (p *pattern) note(off, end int64) (last pattern) {
	if p == nil || off == end {
		return last
	}
	last = *p
	p.follows = last.end == off || last.end == 0
	p.off, p.end, p.step, p.run = off, end, off-last.off, 0
	if p.step == last.step && end-off == last.end-last.off {
		p.run = last.run + 1
	}
	return last
}

// strided reports whether the program leaves bytes out between its writes, probably for others. p may be nil.
func (p *pattern) strided() bool { return p != nil && p.run > 0 && p.step > p.end-p.off }

// sequel returns the ranges that the program will probably write after its last write. p may be nil.
func (p *pattern) sequel() (more []attr.Range) {
	switch {
	case p == nil || p.run == 0 || p.off > math.MaxInt64/2:
	case p.strided():
		for i := int64(1); i <= min(int64(p.run)*16, maxAsked); i++ {
			more = append(more, attr.Range{From: p.off + i*p.step, To: p.end + i*p.step})
		}
	case p.step == p.end-p.off:
		more = append(more, attr.Range{From: p.end, To: p.end + min(int64(p.run)*16*p.step, maxSequel)})
	}
	return more
}
