package stripe

import (
	"cmp"
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A FoldPolicy sets when a leader folds the overlays of a stripe into a Full version. A fold reads and writes the
// whole stripe. The defaults are therefore high enough that programs which write a shared file record by record can
// finish a 4 MiB stripe before it is folded.
type FoldPolicy struct {
	Overlays int           // fold when the total Weight of the overlays exceeds this; default 100
	Bytes    uint64        // or when their total size exceeds this; default 8 MiB
	Idle     time.Duration // or after this long without a new overlay, if folding saves space; default 5 s
}

// WithDefaults returns p with defaults for zero fields.
func (p FoldPolicy) WithDefaults() FoldPolicy {
	return FoldPolicy{Overlays: cmp.Or(p.Overlays, 100), Bytes: cmp.Or(p.Bytes, 8<<20), Idle: cmp.Or(p.Idle, 5*time.Second)}
}

// Weight returns how much an overlay with the given number of segments counts towards FoldPolicy.Overlays. Many
// segments weigh more, because each costs readers and leaders memory and time.
func Weight(segments int) int { return 1 + segments/20 }

// Behind reports whether folding has fallen so far behind that a stripe's writers should wait. weight is the total
// Weight of the overlays since the leader last tried to fold.
func (p FoldPolicy) Behind(weight int) bool { return weight/4 > p.Overlays }

// Want reports whether the leader should fold a stripe, given its versions and the time since the last overlay. An
// idle stripe without a base is not folded in two cases, because a fold would save no space. In the first, it has a
// single overlay on one shard, whose m+1 copies are as large as the shard and its parity would be. In the second, it
// has a few bytes at a high offset, as after a write to a clone, and a fold would store all the zeros before them.
func (p FoldPolicy) Want(vs []Version, since time.Duration) bool {
	base := Base(vs)
	n, weight, bytes, shards := 0, 0, uint64(0), map[uint8]bool{}
	end, zeros := uint32(0), false
	for i := range vs {
		v := &vs[i]
		if v.Kind != wire.Partial || base != nil && v.Less(base.ID) {
			continue
		}
		n++
		weight += Weight(len(v.Segments))
		bytes += uint64(v.Length)
		for _, g := range v.Segments {
			shards[g.Shard] = true
			end, zeros = max(end, g.End()), zeros || g.Zero
		}
	}
	switch {
	case n == 0:
		return false
	case weight > p.Overlays || bytes > p.Bytes:
		return true
	case base == nil && !zeros && bytes+uint64(n)*rfs.BlockSize < uint64(end):
		return false
	}
	return since >= p.Idle && (n > 1 || base != nil || len(shards) > 1)
}
