package filestate

import (
	"math"
	"sync/atomic"

	"rfs/raftmeta/attr"
)

// Truncations tracks the truncations that the metadata service has recorded, but that the targets may not have carried
// out. Init must be called first. From, Count, Unfinished and Any need no lock.
//
// Invariants:
//   - From is at most the size of every unfinished truncation that the client knows.
//   - A late answer of the service does not make a finished truncation unfinished again.
type Truncations struct {
	from     atomic.Int64
	count    atomic.Uint64
	sizes    [8]int64 // sizes of the latest truncations; a ring buffer indexed by count
	newest   uint64   // the highest Attr.Change of attributes that listed a truncation
	finished uint64   // the truncations in attributes up to this Change are finished
}

const noTruncation = math.MaxInt64

// Init makes t the state of a file without truncations.
func (t *Truncations) Init() { t.from.Store(noTruncation) }

// From returns the offset from which the targets may still have truncated bytes, or math.MaxInt64.
func (t *Truncations) From() int64 { return t.from.Load() }

// Count returns how often the service has listed an unfinished truncation.
func (t *Truncations) Count() uint64 { return t.count.Load() }

// Unfinished reports whether the client knows of an unfinished truncation.
func (t *Truncations) Unfinished() bool { return t.From() != noTruncation }

// Any reports whether the client has known of a truncation since it opened the file.
func (t *Truncations) Any() bool { return t.Count() > 0 || t.Unfinished() }

// Suspect records that a truncation to size may be unfinished.
func (t *Truncations) Suspect(size int64) { t.from.Store(min(t.From(), size)) }

// Adopt records the unfinished truncations that a lists, and reports whether there are any.
func (t *Truncations) Adopt(a *attr.Attr) bool {
	if a.Change <= t.finished {
		return false
	}
	for _, trim := range a.Trims {
		t.newest = max(t.newest, a.Change)
		t.Suspect(trim.Size)
		t.sizes[t.Count()%uint64(len(t.sizes))] = trim.Size
		t.count.Add(1)
	}
	return len(a.Trims) > 0
}

// LeastSince returns the smallest size among the truncations that were listed since Count returned n. If there were
// too many to remember, it returns 0.
func (t *Truncations) LeastSince(n uint64) (least int64) {
	now := t.Count()
	if now-n > uint64(len(t.sizes)) {
		return 0
	}
	for least = noTruncation; n < now; n++ {
		least = min(least, t.sizes[n%uint64(len(t.sizes))])
	}
	return least
}

// Finish records that all truncations in the attributes up to an Attr.Change are finished.
func (t *Truncations) Finish(change uint64) {
	if t.finished = max(t.finished, change); t.newest <= t.finished {
		t.from.Store(noTruncation)
	}
}
