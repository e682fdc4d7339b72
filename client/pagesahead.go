package client

import (
	"context"
	"time"

	"rfs/client/internal/cache"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/zerocopy"
	"rfs/internal/grant"
)

// A kernel that goes through a shared file gets a page lease that reaches beyond its reads. Within that lease a read
// needs no request to the leader, and the client reads ahead as in a file that nobody writes.
//
// The lease ahead grows with the bytes that were read under it, because it keeps writers from leasing their ranges. It
// ends with a recall that meets it, with the last of the file's pages, and with a change or a lock of this client. A
// store through a mapping does not wait for its recall, so the next holder of a lock must not trust the lease.

const (
	// The lease reaches aheadFactor times as far as the kernel has read, within these limits.
	aheadFactor, leastAhead, mostAhead = 8, 1 << 20, 256 << 20
	// aheadTime bounds the age of bytes that were read ahead, since some changes recall nothing.
	aheadTime = time.Second
)

// An aheadLease is the part of the session's page lease that began with one read and went on without a gap. The file's
// mu guards it.
//
// Invariants:
//   - asked is set before the leader hears of it, so no recall can miss it.
//   - A file has one only while it has a pageLease. Those keep the file in use, and tell a new leader of the lease.
type aheadLease struct {
	asked  grant.Span
	end    int64 // the bytes from asked.From to here are leased, and lay within the file then
	since  readStart
	began  time.Time
	stream cache.Stream
}

// leaseAhead returns the lease that a read of x belongs to, and the span to ask the leader for. That span is empty if
// x is leased already. mu is held.
func (ino *inode) leaseAhead(x grant.Span) (a *aheadLease, ask grant.Span) {
	a = ino.pages.ahead
	switch {
	case !ino.isAheadValid(a) || x.From < a.asked.From || x.From > a.asked.To:
		ino.endAhead()
		a = &aheadLease{asked: x, end: x.From, since: ino.readStart(), began: time.Now()}
		a.stream.Init(ino.buffers)
		ino.pages.ahead = a
	case x.To <= a.end:
		return a, grant.Span{}
	default: // a span beyond the end of the file would recall the lease of an appender
		reach := max(aheadFactor*min(x.To-a.asked.From, mostAhead/aheadFactor), leastAhead)
		a.asked.To = max(a.asked.To, x.To+min(reach, max(ino.size.Now()-x.To, 0)))
	}
	return a, a.asked
}

// isAheadValid reports whether a is still the file's lease ahead. mu is held.
func (ino *inode) isAheadValid(a *aheadLease) bool {
	if a == nil || a != ino.pages.ahead {
		return false
	}
	now := ino.readStart()
	return now.grant == a.since.grant && now.version == a.since.version && !ino.hasShrunk(a.since) &&
		time.Since(a.began) < aheadTime
}

// isLeasedAhead reports whether a covers a read that ends at end. mu is held.
func (ino *inode) isLeasedAhead(a *aheadLease, end int64) bool {
	return ino.isAheadValid(a) && end <= min(a.end, ino.size.Now())
}

// endAhead ends the lease ahead, if there is one. mu is held.
func (ino *inode) endAhead() {
	if a := ino.pages.ahead; a != nil {
		ino.pages.ahead = nil
		a.stream.Drop()
	}
}

// readLeased is readStripes for the page cache. leased reports whether the pages lay within the file when they were
// leased.
func (f *File) readLeased(ctx context.Context, p []byte, off int64, pages *Pages) (leased bool, err error) {
	ino, a := f.ino, pages.lease.aheadLease()
	ino.mu.Lock()
	leased = ino.isLeasedAhead(a, off+int64(len(p)))
	// A change of this client may be under way while it has a writer.
	streams := leased && ino.opens.Writers() == 0 && ino.size.Place().Pack == 0 && ino.extents.IsOwn(off, a.end) &&
		!f.exact.Load()
	if streams {
		a.stream.Reader.Set(ino.fs.meta.KeyOf(ctx))
		a.stream.Advance(off, len(p), a.end, true)
	}
	ino.mu.Unlock()
	for streams && len(p) > 0 {
		stripe, in := ino.layout.Stripe(off)
		n := min(int64(len(p)), ino.layout.StripeSize()-in)
		check := func() (stripeio.Expected, bool) { return ino.mustHave(stripe), ino.fs.leaseHolds() }
		if streams, err = a.stream.Read(ctx, stripe, in, p[:n], nil, check); err != nil {
			return false, err
		} else if streams {
			p, off = p[n:], off+n
		}
	}
	if streams {
		return true, nil
	}
	return leased, f.readStripes(ctx, p, off, pages.notes, zerocopy.Dest{})
}
