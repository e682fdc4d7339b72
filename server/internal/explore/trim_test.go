package explore

import (
	"fmt"
	"slices"

	"rfs"
	"rfs/server/internal/peer"
)

// A truncation drops the whole stripe. It has the place of a version in the script, and a target that has this version
// has the floor of its TRIM: its own if the version is complete, and a copy if it is prepared.

func (s *state) isTrim(v int) bool { return v > 0 && v == s.trim }

func (s *state) floors(target int) (own, copied rfs.Tag) {
	switch has := s.disks[target].now[s.trim]; {
	case s.kinds&strangeFloors != 0:
		copied = rfs.Tag{HLC: maxVersions + 1}
	case s.trim > 0 && has == complete:
		own = s.versions[s.trim].Tag
	case s.trim > 0 && has == prepared:
		copied = s.versions[s.trim].Tag
	}
	if s.bug == trustsCopies {
		own = peer.MaxTag(own, copied)
	}
	return own, copied
}

func (s *state) setFloor(t rfs.TargetID) {
	d := &s.disks[number(t)]
	clear(d.now[:s.trim])
	d.now[s.trim] = complete
}

// takeFloors ends the resync of a target.
func (s *state) takeFloors(sl peer.Slot, t rfs.TargetID) {
	hasFloor := func(from rfs.TargetID) bool { return s.disks[number(from)].now[s.trim] != missing }
	if s.trim > 0 && s.bug != forgetsFloors && slices.ContainsFunc(sl.FloorSources(t), hasFloor) {
		has := &s.disks[number(t)].now[s.trim]
		*has = max(*has, prepared)
	}
}

// truncate sends the TRIM to the members whose bits are set in reached. Clients repeat it until one has synced it.
func (s state) truncate(ids []rfs.TargetID, reached uint, next visit) {
	s.issued = s.trim + 1
	clear(s.writes[:s.trim])
	for i, t := range ids {
		if reached&(1<<i) != 0 {
			s.setFloor(t)
		}
	}
	if reached != everyone {
		next(s, "a truncation dies, having reached the set", int(reached))
		return
	}
	for _, t := range ids {
		s.disks[number(t)].flushed = s.disks[number(t)].now
	}
	sl := s.slot()
	s.truncated = s.m.CanSync(sl.Pool, sl.Slot) || s.bug == trimsAlone && s.m.Reaches(sl.Pool)
	next(s, "truncate", -1)
}

// checkTruncated returns an error if readers can get bytes that a finished truncation has dropped.
func (s *state) checkTruncated() error {
	sl := s.slot()
	for i, t := range sl.Members {
		n := number(t)
		if s.truncated && s.m.Readable(sl.Slot, i) && slices.Contains(s.disks[n].now[min(s.base(n), s.trim):s.trim], complete) {
			return fmt.Errorf("the truncation is lost to the readers of target %d:%v", n, s.trail)
		}
	}
	return nil
}
