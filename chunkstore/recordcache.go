package chunkstore

import (
	"sync"

	"rfs"
)

// A recordCache holds the records of recently read shards, because index lookups are much of a small read's cost. It
// is direct-mapped: each key hashes to one entry. Writers call beginChange and endChange around a change, so the cache
// never returns older records than another reader has seen in the index.
type recordCache []cachedShard

// newRecordCache returns a cache that occupies roughly the given number of bytes when full.
func newRecordCache(bytes int64) recordCache {
	return make(recordCache, max(bytes/usualRecords, 1<<12))
}

// The bytes of records in one entry. A shard of 1 MiB needs 1112, and each overlay of one block 104 more.
const usualRecords, maxCachedRecords = 2 << 10, 8 << 10

type cachedShard struct {
	mu       sync.Mutex
	key      rfs.ShardKey
	buf      []byte // as in scratch
	ends     []int  // as in scratch; empty if the entry is unused
	fromBase bool   // as in scratch
	changing int    // changes under way
	changes  uint64 // incremented whenever a change begins or ends
}

func (c recordCache) of(key rfs.ShardKey) *cachedShard { return &c[hashShard(key)%uint64(len(c))] }

// get copies the shard's records to w if they are cached. After a miss, the caller passes the returned change counter
// to put.
func (x *cachedShard) get(w *scratch, key rfs.ShardKey) (changes uint64, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.key != key || len(x.ends) == 0 {
		return x.changes, false
	}
	w.buf, w.ends, w.fromBase = append(w.buf[:0], x.buf...), append(w.ends[:0], x.ends...), x.fromBase
	return x.changes, true
}

// put caches the records in w, unless the shard may have changed since the call of get that returned changes.
func (x *cachedShard) put(w *scratch, key rfs.ShardKey, changes uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.changing == 0 && x.changes == changes && len(w.buf) <= maxCachedRecords {
		if cap(x.buf) > max(2*len(w.buf), usualRecords) {
			x.buf, x.ends = nil, nil // or all entries would in time grow to the limit
		}
		x.key, x.buf, x.ends, x.fromBase = key, append(x.buf[:0], w.buf...), append(x.ends[:0], w.ends...), w.fromBase
	}
}

func (x *cachedShard) beginChange() { x.invalidate(1) }
func (x *cachedShard) endChange()   { x.invalidate(-1) }

// invalidate empties the entry, and adds changing to the number of changes in progress. While that is not zero, put
// caches nothing.
func (x *cachedShard) invalidate(changing int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.changing += changing
	x.changes++
	x.ends = x.ends[:0]
}
