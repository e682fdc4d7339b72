package client

import (
	"context"
	"math"
	"time"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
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

// ranges are the range leases of a file. The inode's mu guards them.
type ranges struct {
	held     stripebuf.Extents[int64]
	drops    uint64    // how often the client gave its leases back
	newest   uint64    // the highest number of a lease that the client has got
	returned uint64    // leases with numbers up to this one are given back, also those that are still on their way here
	through  time.Time // until then the service grants none
	heard    time.Time // the last answer to a question for a range
	pages    bool      // the service knows that the kernel keeps pages of the file
}

const (
	// maxRanges is how many separate ranges of a file the client may have. It then writes its bytes, and gives them all back.
	maxRanges = 4096
	// maxAsked is the most ranges that the client asks for before it writes there, and maxSequel the most bytes in one of them.
	maxAsked, maxSequel = 256, 1 << 30
	askEvery            = time.Second
)

// drop forgets the leases with numbers up to the one given, and what the service has said of the file.
func (r *ranges) drop(number uint64) {
	*r = ranges{newest: r.newest, returned: max(r.returned, number), drops: r.drops + 1}
}

// dropRanges forgets all leases. The client has no bytes that only it knows, or alone uses the file. mu is held.
func (ino *inode) dropRanges() { ino.ranges.drop(ino.ranges.newest) }

// keeps reports whether this client alone uses the bytes from off to end, so that it may keep what it writes there. mu is held.
func (ino *inode) keeps(off, end int64) bool {
	return ino.cache == attr.CacheReadWrite || ino.ranges.held.Covers(off, end)
}

// Keeps is keeps for all bytes in b. mu is held.
func (ino *inode) Keeps(b *cache.Buffer) bool {
	if ino.Alone() {
		return true
	}
	for off, end := range b.Ranges {
		if !ino.ranges.held.Covers(off, end) {
			return false
		}
	}
	return true
}

// sharesRanges reports whether the clients of the file have leases of ranges. mu is held.
func (ino *inode) sharesRanges() bool {
	return ino.fs.complete && ino.cache == attr.CacheNone && ino.fs.Map().Has(placement.Version2)
}

// useRange precedes a write from off to end. It returns when no other client keeps bytes there, with the count of ranges.drops. If that has
// changed when the bytes are written, others may have truncated the file since, and the write must wait, and report the size.
func (ino *inode) useRange(ctx context.Context, p *pattern, off, end int64) (drops uint64, err error) {
	ino.mu.Lock()
	last, r, shares := p.note(off, end), &ino.ranges, ino.sharesRanges()
	if shares && p.strided() {
		ino.launchPassed(last, off)
	}
	if !shares || ino.keeps(off, end) || time.Now().Before(r.through) {
		defer ino.mu.Unlock()
		return r.drops, nil
	}
	use := attr.RangeUse{Range: attr.Range{From: off, To: end}, Write: !ino.fs.cfg.NoCache, More: p.sequel()}
	if len(r.held) >= maxRanges {
		ino.dropRanges()
		use.Returned = r.returned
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
	return r.drops, nil
}

// askRange asks the service for the use of a range, and takes over its answer.
func (ino *inode) askRange(ctx context.Context, use attr.RangeUse) (attr.Attr, error) {
	ctx, done := ino.fs.work.Call(ctx)
	defer done()
	sent := time.Now()
	a, lease, err := ino.fs.meta.UseRange(ctx, ino.id, use)
	if err != nil {
		return a, err
	}
	ino.merge(&a)
	ino.mu.Lock()
	defer ino.mu.Unlock()
	r := &ino.ranges
	r.heard = sent
	if r.newest = max(r.newest, lease.Number); lease.Number > r.returned && ino.cache == attr.CacheNone {
		ino.fs.counts.Ranges.Add(int64(len(lease.Held)))
		for _, x := range lease.Held {
			r.held.Add(x.From, x.To)
		}
	}
	if lease.Through > 0 {
		r.through = sent.Add(lease.Through)
	}
	return a, nil
}

// askAlone asks whether this client may cache the whole file again. While it uses only ranges that it has, it sends nothing else that is answered.
func (ino *inode) askAlone() {
	ino.mu.Lock()
	r := &ino.ranges
	ask := len(r.held) > 0 && time.Since(r.heard) > askEvery
	if ask {
		r.heard = time.Now()
	}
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
	ask := ino.sharesRanges() && !ino.ranges.pages
	ino.ranges.pages = ino.ranges.pages || ask
	ino.mu.Unlock()
	if !ask {
		return nil
	}
	_, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{To: math.MaxInt64}, Pages: true})
	if err != nil {
		ino.mu.Lock()
		ino.ranges.pages = false
		ino.mu.Unlock()
	}
	return err
}

// rangesWanted is called for the metadata service: another client is about to use bytes of which this one has a lease.
func (fs *FS) rangesWanted(id rfs.InodeID, number uint64) (pages bool) {
	ino := fs.lookupOpen(id)
	if ino == nil {
		return false
	}
	ino.mu.Lock()
	r := &ino.ranges
	pages = r.pages
	if len(r.held) > 0 {
		fs.counts.Recalls.Inc()
	}
	r.drop(number)
	r.pages = pages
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
