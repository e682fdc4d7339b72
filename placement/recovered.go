package placement

import "rfs"

// EpochLeap is the amount by which Recovered raises epochs. It exceeds the number of changes that a map can be
// expected to see while an old copy of it is in use.
const EpochLeap rfs.Epoch = 1 << 16

// Recovered returns the map with which a cluster continues after losing its newest map. m is an older copy, and the
// changes since then are unknown. Therefore the epochs jump past any that the lost map may have used, each target is
// Down until it registers, and no target counts as having all writes until it has been compared with the others.
func Recovered(m *Map) *Map {
	next := m.next().cloneTargets()
	next.Epoch += EpochLeap
	next.Removals.Closed = 0 // the pool may have users again
	for i := range next.Targets {
		next.Targets[i].State = Down
	}
	next.cloneSlots()
	for p, s := range next.slots {
		s.Epoch += EpochLeap
		for pos := range s.Members {
			s.Syncing.Add(uint8(pos))
		}
		s.changeHistory(func(x *Span) { x.Behind, x.Incoming = s.Syncing, rfs.ShardSet{} })
		s.Recovered = next.Has(withHolders)
		next.beginEpoch(p, s)
	}
	return next
}
