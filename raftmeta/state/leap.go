package state

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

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
	// reprieve is the time after a recovery in which spaces, trashes and purges wait. The lost commands may have
	// extended a space, moved its results out, read an old file, or taken one out of the trash.
	reprieve = 7 * 24 * time.Hour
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
	s.skipNumbers(t)
	s.cluster.seeClock(clock)
	now := hlc.Time(clock)
	s.spareSpaces(t, now)
	s.catalog.restartGrace(t, now)
	if s.trash.clock.last != 0 { // early versions have no such clock
		s.trash.pause(t)
	}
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
}

// spareSpaces keeps all spaces from expiring, and from being swept, for the reprieve.
func (s *Machine) spareSpaces(t *Tx, now time.Time) {
	until := now.Add(reprieve).UnixNano()
	for _, name := range slices.Sorted(maps.Keys(s.jobs.byName)) {
		x := proto.CloneOf(s.jobs.find(name))
		if s.cluster.has(placement.Version9) {
			x.Spared = until
			s.jobs.putJob(t, x)
		}
		if x.GetUntil() > 0 && x.GetUntil() < until {
			op := &metapb.ExtendJob{Name: name, Until: until, Force: x.GetForce()}
			s.Apply(t, t.index, &metapb.Command{Time: now.UnixNano(), Op: &metapb.Command_ExtendJob{ExtendJob: op}})
		}
	}
}

// restartGrace gives the owners of spared snapshots their whole time again.
func (c *catalog) restartGrace(t *Tx, now time.Time) {
	for account, set := range c.sets {
		for _, s := range set.GetAll() {
			if s.GetSpared() != 0 {
				s.Spared = max(s.GetSpared(), now.UnixNano())
				c.touch(t, account)
			}
		}
	}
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

// followLeap gives a further group the reprieve if the next map stems from a recovery. The group may inherit old
// settings of the trash and the purge.
func (s *Machine) followLeap(t *Tx, next *placement.Map) {
	c := &s.cluster
	if c.has(placement.Version9) && c.groups.self.GetServes() && next.Epoch >= c.cmap.Epoch+placement.EpochLeap {
		s.trash.startClock(t)
		s.trash.pause(t)
	}
}

// AdoptMap replaces the map of a stopped replica by a newer one. If the cluster was upgraded meanwhile, it repeats
// that, since an older version cannot hold all of the map, such as its forfeits. It also repeats the leaps of the
// recoveries that the state has missed, whose objects the targets still have. Leap must follow.
func (s *Machine) AdoptMap(t *Tx, index uint64, choose func(own *placement.Map) (_ *placement.Map, missed int)) {
	own, c := s.cluster.cmap, &s.cluster.counters
	m, missed := choose(own)
	for range missed {
		s.skipNumbers(t)
	}
	if m.Version > own.Version {
		s.Apply(t, index, &metapb.Command{Op: &metapb.Command_RaiseVersion{RaiseVersion: &metapb.RaiseVersion{
			Version: uint32(m.Version), MapEpoch: uint32(own.Epoch), NextSession: c.NextSession, NextMember: c.NextMember,
		}}})
	}
	s.cluster.mapHistory = codec.NewMapHistory(m)
	s.queue.followMap(t, s.cluster.setMap(t, m))
}

func (s *Machine) recoverMap(t *Tx) {
	s.queue.followMap(t, s.cluster.setMap(t, placement.Recovered(s.cluster.cmap)))
}
