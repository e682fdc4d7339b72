package state

import (
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// After the loss of most replicas, a cluster may continue from a state that lacks the newest commands. Nobody knows
// which numbers and epochs those commands handed out, so Leap skips all that they could have.
const (
	// numberLeap is how many inode numbers may have been handed out since.
	numberLeap = 1 << 32
	// sessionLeap is how many sessions may have begun since.
	sessionLeap = 1 << 16
	// MemberLeap is how many replicas may have been added since. One of them that comes back is refused by its number.
	MemberLeap = 100
)

// Leap skips all numbers and epochs that the cluster may have handed out since, as of the entry index. It queues the
// next lost inode numbers, so that the cleaner deletes bytes written under them. clock is the current time.
func (s *Machine) Leap(t *Tx, index, lost, clock uint64) {
	t.index = index
	c := &s.cluster.counters
	for n := uint64(0); n < lost; n += attr.MaxNumbers { // the cleaner takes such a piece at a time
		s.queue.addUnknown(t, attr.InodeRange{Next: c.NextInode + n, End: c.NextInode + n + attr.MaxNumbers})
	}
	c.NextInode += numberLeap
	c.NextSession += sessionLeap
	c.NextMember += MemberLeap
	s.cluster.seeClock(clock)
	s.queue.followMap(t, s.cluster.setMap(t, placement.Recovered(s.cluster.cmap)))
}
