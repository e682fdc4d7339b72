package state

import (
	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/route"
)

// After the loss of most replicas, a cluster may continue from a state that lacks the newest commands. Nobody knows
// which numbers and epochs those commands handed out, so Leap skips all that they could have.
const (
	// numberLeap is how many inode numbers may have been handed out since.
	numberLeap = route.BlockSize
	// sessionLeap is how many sessions may have begun since.
	sessionLeap = 1 << 16
	// MemberLeap is how many replicas may have been added since. If such a replica comes back, its ID is refused.
	MemberLeap = 100
)

// Leap skips all numbers and epochs that the cluster may have handed out after the log entry index. lost is how many
// of the skipped inode numbers it queues for the cleaner, which deletes any bytes written under them. clock is the
// current time.
func (s *Machine) Leap(t *Tx, index, lost, clock uint64) {
	t.index = index
	c := &s.cluster.counters
	if c.NextInode = s.cluster.groups.ownFrom(c.NextInode, 0); s.cluster.has(placement.Version8) {
		// Another group may have the next block.
		lost = min(lost, (route.BlockSize-c.NextInode%route.BlockSize)/attr.MaxNumbers*attr.MaxNumbers)
	}
	for n := uint64(0); n < lost && s.cluster.groups.owns(rfs.InodeID(c.NextInode)); n += attr.MaxNumbers { // the cleaner handles one such range at a time
		s.queue.addUnknown(t, attr.InodeRange{Next: c.NextInode + n, End: c.NextInode + n + attr.MaxNumbers})
	}
	c.NextInode = s.cluster.groups.leap(t, c.NextInode)
	c.NextSession += sessionLeap
	c.NextMember += MemberLeap
	s.cluster.seeClock(clock)
	if s.cluster.groups.self == nil { // a further group has the first one do this
		s.recoverMap(t)
	}
}

// AdoptMap replaces the map of a stopped replica by a newer one of the same version. Leap must follow.
func (s *Machine) AdoptMap(t *Tx, choose func(own *placement.Map) *placement.Map) {
	m := choose(s.cluster.cmap)
	s.cluster.mapHistory = codec.NewMapHistory(m)
	s.queue.followMap(t, s.cluster.setMap(t, m))
}

func (s *Machine) recoverMap(t *Tx) {
	s.queue.followMap(t, s.cluster.setMap(t, placement.Recovered(s.cluster.cmap)))
}
