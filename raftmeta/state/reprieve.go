package state

import (
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/placement"
	"rfs/raftmeta/metapb"
)

// reprieve is the time after a recovery in which spaces, trashes, purges and rewritten packs wait. The lost commands
// may have extended a space, moved its results out, read an old file, taken one out of the trash, or made a backup.
const reprieve = 7 * 24 * time.Hour

func (s *Machine) grantReprieve(t *Tx, now time.Time) {
	s.spareSpaces(t, now)
	s.catalog.restartGrace(t, now)
	s.packs.renewPromise(t, now.Add(reprieve))
	if s.trash.clock.last != 0 { // early versions have no such clock
		s.trash.pause(t)
	}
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

// followLeap gives a further group the reprieve if the next map stems from a recovery. The group may inherit old
// settings of the trash and the purge.
func (s *Machine) followLeap(t *Tx, next *placement.Map) {
	c := &s.cluster
	if c.has(placement.Version9) && c.groups.self.GetServes() && next.Epoch >= c.cmap.Epoch+placement.EpochLeap {
		s.trash.startClock(t)
		s.trash.pause(t)
	}
}
