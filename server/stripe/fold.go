package stripe

import (
	"cmp"
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A FoldPolicy sets when a leader folds the overlays of a stripe into a Full version. That reads and writes the whole stripe, so the defaults
// let programs that write a shared file in records finish a stripe of 4 MiB before it is folded.
type FoldPolicy struct {
	Overlays int           // fold when more overlays are above the base, counted by Weight; default 100
	Bytes    uint64        // or when they have more bytes; default 8 MiB
	Idle     time.Duration // or when none came for this time, and folding saves space; default 5 s
}

// WithDefaults returns p with defaults for zero fields.
func (p FoldPolicy) WithDefaults() FoldPolicy {
	return FoldPolicy{Overlays: cmp.Or(p.Overlays, 100), Bytes: cmp.Or(p.Bytes, 8<<20), Idle: cmp.Or(p.Idle, 5*time.Second)}
}

// Weight returns as how many overlays one with so many segments counts: each segment costs readers and leaders memory and time.
func Weight(segments int) int { return 1 + segments/20 }

// Behind reports whether writers of a stripe should wait for its leader, given the Weight of the overlays that came since the leader last tried to fold.
func (p FoldPolicy) Behind(weight int) bool { return weight/4 > p.Overlays }

// Want reports whether the leader should fold a stripe, given the versions that it
// holds and the time since the last overlay came. A single overlay without a base stays:
// its m+1 copies take as much space as the shard and the parity would. So do a few bytes far into a stripe that has
// no base, as a write into a clone leaves them: a fold would store all the zeros before them.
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
