package leader

import (
	"cmp"
	"math"
	"slices"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A fold writes the whole stripe: 6 MiB with ec:4+2, where an overlay of 4 KiB has taken 12 KiB. So overlays stay
// until their copies take a third of the space of the folded stripe. Folds then write at most three times what the
// overlays did, whatever the pattern of writes, and overlays add at most a third to the space of a file at rest.
//
// Updating the parity of only the changed blocks would write less, but in place: a power cut could then leave data and
// parity that do not fit each other.
const (
	// A fold pays if it writes at most usualCost times the space of the overlays, or tightCost times on a target that
	// is nearly full.
	usualCost, tightCost = 3, 64
	// mostOverlays is the default for the total stripe.Weight above which a stripe is folded at any cost.
	mostOverlays = 400
)

// mostUnchecked bounds the overlays of a stripe whose empty shards cannot be checked (heal.ErrUnchecked). Such shards are
// nearly always right, and a stripe that is never folded would in the end be too slow to read or to sync.
var mostUnchecked = stripe.FoldPolicy{Overlays: 4 * mostOverlays, Bytes: 64 << 20, Idle: math.MaxInt64}

// An urgency says whether and when a stripe is folded.
type urgency uint8

const (
	keep      urgency = iota // the overlays stay
	throttled                // the fold gives way to clients
	urgent                   // the overlays cost clients more time or space than the fold does
	overdue                  // even urgent folds do not keep up with the writers
)

// A policy decides which stripes are folded.
type policy struct {
	may  stripe.FoldPolicy // beyond these limits a stripe is folded if that pays
	must stripe.FoldPolicy // beyond these it is folded in any case
}

// newPolicy returns the policy for server.Options.Fold. The limits that are set there hold at any cost.
func newPolicy(set stripe.FoldPolicy) policy {
	may := set.WithDefaults()
	return policy{may, stripe.FoldPolicy{Overlays: cmp.Or(set.Overlays, mostOverlays), Bytes: may.Bytes, Idle: cmp.Or(set.Idle, math.MaxInt64)}}
}

// judge returns the urgency of a fold, given the versions at one position of a stripe and the time since its last
// write. tight says whether that position's target is nearly full.
func (p policy) judge(s placement.Scheme, pos uint8, vs []stripe.Version, since time.Duration, tight bool) urgency {
	if !p.may.Want(vs, since) {
		return keep
	}
	switch e := estimateFold(s, pos, vs); {
	case p.must.Behind(e.weight):
		return overdue
	case p.must.Want(vs, since), tight && e.folded <= tightCost*(e.base+e.overlays-e.folded):
		return urgent
	case e.folded > usualCost*e.overlays && e.folded >= e.base: // a truncation always gets its space back
		return keep
	case e.deepest > p.may.Overlays: // each read of that shard looks at all of its overlays
		return urgent
	}
	return throttled
}

// An estimate says what a fold would cost and save.
type estimate struct {
	base, overlays, folded int // blocks on all members: of the base, of the overlays, and of the fold
	weight, deepest        int // the stripe.Weight of all overlays, and the most overlays of one data shard
}

// estimateFold estimates a fold from the live versions at one position. A data position has only the overlays of its
// own shard, and assumes that the other shards are alike.
func estimateFold(s placement.Scheme, pos uint8, vs []stripe.Version) (e estimate) {
	before, depths := make([]uint32, s.K), make([]int, s.K)
	if b := stripe.Base(vs); b != nil {
		for i := range s.K {
			if b.W.Has(i) {
				before[i] = b.Length
			}
		}
	}
	after := slices.Clone(before)
	for _, v := range vs {
		if v.Kind != wire.Partial {
			continue
		}
		followSegments(after, v.Segments)
		e.overlays += (1 + int(s.M)) * max(1, blocksOf(v.Length))
		e.weight += stripe.Weight(len(v.Segments))
		for i := range s.K {
			if v.W.Has(i) {
				depths[i]++
			}
		}
	}
	if pos < s.K {
		before, after = slices.Repeat(before[pos:pos+1], int(s.K)), slices.Repeat(after[pos:pos+1], int(s.K))
		e.overlays *= int(s.K)
	}
	e.base, e.folded, e.deepest = storedBlocks(s, before), storedBlocks(s, after), slices.Max(depths)
	return e
}

// storedBlocks returns the blocks of a Full version on all members, given the lengths of its data shards.
func storedBlocks(s placement.Scheme, lengths []uint32) int {
	blocks := int(s.M) * blocksOf(slices.Max(lengths))
	for _, n := range lengths {
		blocks += blocksOf(n)
	}
	return blocks
}

func blocksOf(length uint32) int { return rfs.Blocks(0, length) }
