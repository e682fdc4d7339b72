package filestate

import (
	"time"

	"rfs/client/internal/stripebuf"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// Grants says what a client may cache of a file. It adds the bytes of the range leases to a grant.Holder, which orders
// grants and recalls.
//
// Invariants:
//   - The client has range leases only while it has no lease of the whole file.
//   - Ranges are given back all at once. Returns then rises, so that a write under way can notice it.
type Grants struct {
	grant.Holder
	ranges stripebuf.Extents[int64]
}

// NewGrants returns the state of a file without any lease.
func NewGrants() Grants { return Grants{Holder: grant.NewHolder()} }

// Set accepts the mode of a grant or recall. It returns false, and does nothing, if a newer one has overtaken it.
func (g *Grants) Set(m grant.Mode, number uint64, now time.Time) bool {
	ok := g.Holder.Set(m, number, now)
	if ok && m != grant.None {
		g.DropRanges()
	}
	return ok
}

// Lapse forgets the lease of the whole file, which has ended with the file's last close.
func (g *Grants) Lapse() { g.Mode = grant.None }

// Alone reports whether the client has the write lease, so that no other client uses the file.
func (g *Grants) Alone() bool { return g.Mode == grant.Write }

// Cached reports whether the client has a lease of the whole file, so that no other client writes it.
func (g *Grants) Cached() bool { return g.Mode != grant.None }

// MayBuffer reports whether only this client uses the bytes from off to end, so that writes there may stay in memory.
func (g *Grants) MayBuffer(off, end int64) bool { return g.Alone() || g.ranges.Covers(off, end) }

// Ranges returns the ranges that the client has leased. The caller must not modify the result.
func (g *Grants) Ranges() stripebuf.Extents[int64] { return g.ranges }

// AddRanges accepts the answer to a request that was sent at the given time. It returns false if a recall, or a lease
// of the whole file, has overtaken the answer.
func (g *Grants) AddRanges(l attr.RangeLease, sent time.Time) bool {
	if !g.Leased(l.Number, l.Through, sent) {
		return false
	}
	for _, x := range l.Held {
		g.ranges.Add(x.From, x.To)
	}
	return true
}

// RecallRanges gives up all range leases in response to the given recall, and reports whether there were any.
func (g *Grants) RecallRanges(number uint64) (had bool) {
	had, g.ranges = len(g.ranges) > 0, nil
	g.Return(number)
	return had
}

// DropRanges gives all range leases back without a recall.
func (g *Grants) DropRanges() {
	g.ranges = nil
	g.ReturnAll()
}

// SetPages records whether the service has been told that a kernel caches pages of the file.
func (g *Grants) SetPages(told bool) { g.Pages = told }
