package stripe

import (
	"cmp"
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A FoldPolicy sets when a leader folds the overlays of a stripe into a Full version. That reads and writes the whole
// stripe, so the defaults let programs that write a shared file in records finish a stripe of 4 MiB before it is
// folded.
type FoldPolicy struct {
	Overlays int           // fold when more overlays are above the base, counted by Weight; default 100
	Bytes    uint64        // or when they have more bytes; default 8 MiB
	Idle     time.Duration // or when none came for this time, and folding saves space; default 5 s
}

// WithDefaults returns p with defaults for zero fields.
func (p FoldPolicy) WithDefaults() FoldPolicy {
	return FoldPolicy{Overlays: cmp.Or(p.Overlays, 100), Bytes: cmp.Or(p.Bytes, 8<<20), Idle: cmp.Or(p.Idle, 5*time.Second)}
}

// Weight returns how much an overlay with the given number of segments counts towards FoldPolicy.Overlays. Many
// segments weigh more, because each costs readers and leaders memory and time.
func Weight(segments int) int { return 1 + segments/20 }

// Behind reports whether writers of a stripe should wait for its leader, given the Weight of the overlays that came
// since the leader last tried to fold.
func (p FoldPolicy) Behind(weight int) bool { return weight/4 > p.Overlays }

// Want reports whether the leader should fold a stripe, given its versions and the time since the last overlay. It
// leaves two kinds of idle stripes without a base alone, because a fold would save no space. One has a single
// overlay, whose m+1 copies are as large as the shard and its parity would be. The other has a few bytes at a high
// offset, as after a write to a clone: a fold would store all the zeros before them.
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
