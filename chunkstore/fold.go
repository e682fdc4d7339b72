package chunkstore

import (
	"fmt"
	"unsafe"

	"rfs"
	"rfs/internal/base/invariants"
	"rfs/internal/vfs"
)

// FoldLocal merges a shard's base and its complete overlays up to and including v.Tag, and stores the result as a
// Prepared Full version of v.Length bytes. Only v's Tag, Length, W, Slot and Pool matter. It may use the reserved
// space.
func (s *Store) FoldLocal(key rfs.ShardKey, v Version) error {
	v.Kind, v.State, v.Fold, v.Segments = Full, Prepared, true, nil
	if v.Length > MaxPayload {
		return fmt.Errorf("chunkstore: fold %v %v: %d bytes: at most %d: %w", key, v.Tag, v.Length, MaxPayload, rfs.ErrInvalid)
	}
	w := scratches.Get().(*scratch)
	defer scratches.Put(w)
	buf := payloads.Get().(*[]byte)
	defer payloads.Put(buf)
	dst := (*buf)[:v.Length]
	err := s.readOptimistic(w, key, func() error {
		recs := w.live
		for len(recs) > 0 && v.Tag.Less(recs[len(recs)-1].tag()) {
			recs = recs[:len(recs)-1]
		}
		var sum ReadResult
		sum.summarize(recs, key.Shard, 0, maxShard)
		if !sum.Unresolved.IsZero() {
			return fmt.Errorf("chunkstore: fold %v %v: version %v is not complete: %w", key, v.Tag, sum.Unresolved, rfs.ErrUnavailable)
		}
		w.compose(recs, key.Shard, 0, v.Length, sum.Base)
		w.fillGaps(0, v.Length)
		if err := s.fetchAll(w, key, recs, 0, dst, nil); err != nil {
			return err
		}
		w.crcs = w.checksums(w.crcs[:0], key, key.Shard, recs, 0, dst)
		return nil
	})
	if err != nil {
		return err
	}
	s.stats.folds.Add(1)
	return s.Put(key, v, dst, w.crcs)
}

// payloads is a pool of aligned buffers of MaxPayload bytes, for folds, checks and recovery.
var payloads = invariants.Pool{New: func() any { b := alignedBytes(MaxPayload); return &b }}

// alignedBytes returns n bytes of memory aligned for O_DIRECT.
func alignedBytes(n int) []byte {
	b := make([]byte, n+vfs.DirectAlign)
	skip := -uintptr(unsafe.Pointer(unsafe.SliceData(b))) % vfs.DirectAlign
	return b[skip:][:n:n]
}
