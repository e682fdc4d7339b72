package chunkstore

import (
	"sync"

	"rfs"
)

// A recordCache has the records of the shards that were read last: index lookups are much of a small read's cost.
// It has one place for each hash of a key. Changes of a shard call beginChange and endChange, so that
// no reader finds here what another has already seen replaced.
type recordCache []cachedShard

// newRecordCache returns a cache that takes about so many bytes when it is full.
func newRecordCache(bytes int64) recordCache {
	return make(recordCache, max(bytes/(maxCachedRecords/2), 1<<12))
}

// maxCachedRecords is the most bytes of records that one place has: a shard of 1 MiB without overlays needs 1112.
const maxCachedRecords = 4 << 10

type cachedShard struct {
	mu       sync.Mutex
	key      rfs.ShardKey
	buf      []byte // as in scratch
	ends     []int  // as in scratch; none: the place is empty
	fromBase bool   // as in scratch
	changing int    // changes under way
	changes  uint64 // changes that began or ended
}

func (c recordCache) of(key rfs.ShardKey) *cachedShard { return &c[hashShard(key)%uint64(len(c))] }

// get copies the shard's records to w, if they are here. After a miss, put takes the changes that get returned.
func (x *cachedShard) get(w *scratch, key rfs.ShardKey) (changes uint64, ok bool) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.key != key || len(x.ends) == 0 {
		return x.changes, false
	}
	w.buf, w.ends, w.fromBase = append(w.buf[:0], x.buf...), append(w.ends[:0], x.ends...), x.fromBase
	return x.changes, true
}

// put keeps the records that w has read from the index since get, unless the index may have changed since then.
func (x *cachedShard) put(w *scratch, key rfs.ShardKey, changes uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.changing == 0 && x.changes == changes && len(w.buf) <= maxCachedRecords {
		x.key, x.buf, x.ends, x.fromBase = key, append(x.buf[:0], w.buf...), append(x.ends[:0], w.ends...), w.fromBase
	}
}

func (x *cachedShard) beginChange() { x.invalidate(1) }
func (x *cachedShard) endChange()   { x.invalidate(-1) }

// invalidate empties the place, and adds to the changes under way. While there are any, put keeps nothing.
func (x *cachedShard) invalidate(changing int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.changing += changing
	x.changes++
	x.ends = x.ends[:0]
}
