package state

import (
	"time"

	"rfs"
	"rfs/internal/base/hlc"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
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
// current time. It also keeps the old state from freeing, or vouching for, what may have changed since.
// lost is 0 for a restore, which also ends the sessions.
func (s *Machine) Leap(t *Tx, index, lost, clock uint64) {
	now := hlc.Time(clock)
	if t.index = index; lost == 0 && s.cluster.has(placement.Version9) {
		s.endRestoredSessions(t, now)
		s.packs.forgetRewrites(t)
	}
	c := &s.cluster.counters
	if c.NextInode = s.cluster.groups.ownFrom(c.NextInode, 0); s.cluster.has(placement.Version8) {
		// Another group may have the next block.
		lost = min(lost, (route.BlockSize-c.NextInode%route.BlockSize)/attr.MaxNumbers*attr.MaxNumbers)
	}
	for n := uint64(0); n < lost && s.cluster.groups.owns(rfs.InodeID(c.NextInode)); n += attr.MaxNumbers { // the cleaner handles one such range at a time
		s.queue.addUnknown(t, attr.InodeRange{Next: c.NextInode + n, End: c.NextInode + n + attr.MaxNumbers})
	}
	s.skipNumbers(t)
	s.cluster.seeClock(clock)
	s.grantReprieve(t, now)
	t.voidAllHashes()
	s.intents.dropMakes(t)
	if s.cluster.groups.self == nil {
		s.recoverMap(t)
	} else { // the first group then does that
		s.cluster.groups.noteRecovery(t, now)
	}
}

func (s *Machine) skipNumbers(t *Tx) {
	c := &s.cluster.counters
	c.NextInode = s.cluster.groups.leap(t, c.NextInode)
	c.NextSession += sessionLeap
	c.NextMember += MemberLeap
	if s.cluster.groups.self == nil && s.cluster.has(placement.Version9) {
		s.sessions.skipEnds(t)
	}
}

// skipEnds puts the cursors of all daemons and further groups out of date. They then ask which sessions live, and so
// learn of those that the state has forgotten.
func (ss *sessions) skipEnds(t *Tx) {
	for n := range ss.ended {
		t.del(keyOf(t.half, kEnded).u32(n))
	}
	clear(ss.ended)
	ss.cluster.counters.nextEnded += uint32(len(ss.live)) + sessionLeap
	ss.fenceBelow = ss.cluster.counters.nextEnded
}

// endRestoredSessions ends the sessions of a backup, whose clients have grants and numbers that the state does not know.
// It deletes nothing under their reserved numbers, since a newer backup may have such files. A further group leaves the
// ends to the first.
func (s *Machine) endRestoredSessions(t *Tx, now time.Time) {
	op := &metapb.EndSession{Expired: true}
	for id, l := range s.sessions.live {
		s.sessions.dropNumbers(t, id, l)
		s.publisher.forget(t, id)
		l.numbers, op.Sessions = nil, append(op.Sessions, uint32(id))
	}
	if s.cluster.groups.self == nil {
		s.Apply(t, t.index, &metapb.Command{Time: now.UnixNano(), Op: &metapb.Command_EndSession{EndSession: op}})
	}
}

// forgetRewrites ends the rewrites that were under way at a backup. It does not delete their new packs, since a newer
// backup may have files there.
func (ps *packs) forgetRewrites(t *Tx) {
	t.fail(t.scan(keyOf(t.half, kPack), nil, func(k, v []byte) (bool, error) {
		x, err := decodePack(v)
		if err == nil && x.next != 0 {
			x.next = 0
			ps.putPack(t, inoAt(k), x, x.since)
		}
		return true, err
	}))
}

// dropMakes forgets the borders that were being made. One whose client is gone would be removed again, with all the
// files that it has got since. fsck puts such a directory into /lost+found.
func (is *intents) dropMakes(t *Tx) {
	for _, in := range is.all {
		if in.GetMake() != nil {
			is.drop(t, in)
		}
	}
}

// voidAllHashes also empties the stock. The targets may have other bytes than those that were hashed.
func (t *Tx) voidAllHashes() {
	t.fail(t.scan(keyOf(t.half, kHash), nil, func(k, _ []byte) (bool, error) {
		t.voidHash(inoAt(k))
		return true, nil
	}))
}

// AdoptMap replaces the map of a stopped replica by a newer one. If the cluster was upgraded meanwhile, it repeats
// that, since an older version cannot hold all of the map, such as its forfeits. It also repeats the leaps of the
// recoveries that the state has missed, whose objects the targets still have. Leap must follow.
func (s *Machine) AdoptMap(t *Tx, index uint64, choose func(own *placement.Map) (_ *placement.Map, missed int)) {
	own, c := s.cluster.cmap, &s.cluster.counters
	m, missed := choose(own)
	if m.Version > own.Version {
		s.Apply(t, index, &metapb.Command{Op: &metapb.Command_RaiseVersion{RaiseVersion: &metapb.RaiseVersion{
			Version: uint32(m.Version), MapEpoch: uint32(own.Epoch), NextSession: c.NextSession, NextMember: c.NextMember,
		}}})
	}
	for range missed {
		s.skipNumbers(t)
	}
	s.cluster.mapHistory = codec.NewMapHistory(m)
	s.queue.followMap(t, s.cluster.setMap(t, m))
}

func (s *Machine) recoverMap(t *Tx) {
	s.queue.followMap(t, s.cluster.setMap(t, placement.Recovered(s.cluster.cmap)))
}
