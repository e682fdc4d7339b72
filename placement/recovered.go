package placement

import "rfs"

// EpochLeap is the number by which Recovered raises epochs. No map changes that often while an old copy of it is in
// use.
const EpochLeap rfs.Epoch = 1 << 16

// Recovered returns the map with which a cluster goes on after it lost its newest one; m is an older copy. The lost
// map's content is unknown. Therefore the epochs leap over all that it may have used, each target is Down until it
// registers, and no target counts as having all writes before it has been compared with the others.
func Recovered(m *Map) *Map {
	next := m.next().cloneTargets()
	next.Epoch += EpochLeap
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
		next.beginEpoch(p, s)
	}
	return next
}
