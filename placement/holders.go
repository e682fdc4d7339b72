package placement

import (
	"fmt"
	"slices"

	"rfs"
)

// Silence proves nothing: a target that is down may have the only copy of a synced write. A slot therefore goes on
// without it only if the map proves that the live targets have all synced writes, or if the admin has declared it lost.
// This file decides that for the resync, the slot's leader, the moves and the status.
//
// Slot.Past is one such proof, but a power cut voids it, since every member may then lack unsynced writes. So from
// Version9 on a slot also has holders: the members that are not Stale. A holder has every synced write on its disk,
// because no write counts as durable until all holders have flushed it (CanSync). Any k holders bring the slot back.
//
// A member stops being a holder when it is down or has crashed, and the others go on. The map learns of a power cut one
// target at a time, though, and a disk that never starts again is the last that it learns of. If the holders followed
// at once, they would end as exactly k, with that disk among them. So the last step waits until a member reports that
// the others are alive (AwaitsReport). With ec:4+2:
//
//	event                      holders     fsync
//	                           a b c d e f
//	f is down                  a b c d e   succeeds
//	e is down                  a b c d e   waits
//	a reports that b-d answer  a b c d     succeeds
//	e and f are up, a is down  a b c d     waits: e and f are not synced until a is up, or declared lost

// CanSync reports whether the writes to s count as durable once its live targets have flushed.
func (m *Map) CanSync(p *Pool, s *Slot) bool {
	lacking, whole := m.lacking(s)
	return whole >= int(p.Scheme.K) && (lacking == s.Stale || !m.Has(withHolders))
}

// TakesFlushes reports whether a write to s is synced once the members of its write set have flushed their PREPAREs.
// Their COMMITs need not be durable: a leader completes each version that all these members have taken.
func (m *Map) TakesFlushes(p *Pool, s *Slot) bool {
	_, whole := m.lacking(s)
	return m.Has(withHolders) && whole == len(s.Members) && m.CanSync(p, s)
}

// CanSyncAll is CanSync for several slots of p.
func (m *Map) CanSyncAll(p *Pool, slots []Slot) bool {
	for i := range slots {
		if !m.CanSync(p, &slots[i]) {
			return false
		}
	}
	return true
}

// AwaitsReport reports whether CanSync only waits for a sign of life. A readable member gives it by SetSlotsSynced.
func (m *Map) AwaitsReport(p *Pool, s *Slot) bool {
	if s.Past == nil {
		return false
	}
	_, whole := m.lacking(s)
	return whole >= int(p.Scheme.K) && !m.CanSync(p, s)
}

// lacking returns the members that are not Whole, and the number of the others.
func (m *Map) lacking(s *Slot) (lacking rfs.ShardSet, whole int) {
	for i := range s.Members {
		if m.Whole(s, i) {
			whole++
		} else {
			lacking.Add(uint8(i))
		}
	}
	return lacking, whole
}

// narrowHolders makes the Whole members the slot's only holders, if they are at least so many.
func (m *Map) narrowHolders(s *Slot, least int) {
	if lacking, whole := m.lacking(s); whole >= least && m.Has(withHolders) {
		s.Stale = lacking
	}
}

// addHolder makes a holder of a member that has just been synced. It has only the newest version of each stripe, which
// is of no use beside a holder that has missed it. So the holders that are down become Stale, as long as k others
// remain. The resync has brought these up to date, and flushed them.
func (m *Map) addHolder(p *Pool, s *Slot, member int) {
	if s.Stale.Remove(uint8(member)); m.hasLastHolders(p, s) {
		for i := range s.Members {
			if !m.Writable(s, i) {
				s.Stale.Add(uint8(i))
			}
		}
	}
}

// startHolders gives the slots their first holders, when the cluster reaches Version9.
func (m *Map) startHolders() {
	m.cloneSlots()
	for p, s := range m.slots {
		for i := range s.Members {
			if s.Behind(i) {
				s.Stale.Add(uint8(i))
			}
		}
		if !s.Stale.IsEmpty() {
			m.beginEpoch(p, s)
		}
	}
}

// ReviveIncomplete is ReviveTarget for an old copy or a damaged store, which is no holder until it has been synced.
func ReviveIncomplete(m *Map, id rfs.TargetID) (*Map, error) {
	own := *m
	own.cloneSlots()
	for _, s := range own.slots {
		if i := s.Index(id); i >= 0 && m.Has(withHolders) {
			s.Stale.Add(uint8(i))
			s.Forfeiting = false
		}
	}
	return ReviveTarget(&own, id)
}

// hasHolders reports whether k holders of s are up.
func (m *Map) hasHolders(p *Pool, s *Slot) bool { return !s.Recovered && m.hasLastHolders(p, s) }

// hasLastHolders is hasHolders by the last map that is known.
func (m *Map) hasLastHolders(p *Pool, s *Slot) bool {
	n := 0
	for i := range s.Members {
		if m.Writable(s, i) && !s.Stale.Has(uint8(i)) {
			n++
		}
	}
	return n >= int(p.Scheme.K) && m.Has(withHolders)
}

// hasProof reports whether the live targets of s are known to have all its synced writes.
func (m *Map) hasProof(p *Pool, s *Slot) bool { return m.hasHolders(p, s) || m.Lost(p, s).End == 0 }

// IsSilent reports whether a target is down, and may come back with its data.
func (m *Map) IsSilent(id rfs.TargetID) bool {
	t := m.Target(id)
	return t != nil && t.State != Up && !t.Lost
}

func (m *Map) isLost(id rfs.TargetID) bool {
	t := m.Target(id)
	return t != nil && t.Lost
}

// Awaited returns the targets that are down, and may have the last copy of a synced write to s. No target is synced in
// the slot while there are any.
func (m *Map) Awaited(p *Pool, s *Slot) []rfs.TargetID {
	if !s.namesAny(m.IsSilent) || m.hasProof(p, s) {
		return nil
	}
	return slices.DeleteFunc(slices.Concat(s.Members, s.Incoming), func(id rfs.TargetID) bool { return !m.IsSilent(id) })
}

// Needs reports whether s may be forfeited if the target is declared lost.
func (m *Map) Needs(p *Pool, s *Slot, id rfs.TargetID) bool {
	return slices.Contains(m.Awaited(p, s), id) && !m.hasLastHolders(p, s)
}

func (s *Slot) namesAny(is func(rfs.TargetID) bool) bool {
	return slices.ContainsFunc(s.Members, is) || slices.ContainsFunc(s.Incoming, is)
}

// forfeits reports whether s goes on only because the admin has declared targets lost.
func (m *Map) forfeits(p *Pool, s *Slot) bool {
	return s.namesAny(m.isLost) && !s.namesAny(m.IsSilent) && !m.hasLastHolders(p, s) && !m.hasProof(p, s)
}

// keepsIncoming reports whether the incoming target of position i must stay. It drops its shards once the slot does not
// name it, so k holders have to be up.
func (m *Map) keepsIncoming(p *Pool, s *Slot, i int) bool {
	in := s.IncomingAt(i)
	return !in.IsZero() && m.Has(withHolders) && !m.isLost(in) && !m.hasHolders(p, s)
}

// DeclareLost records the admin's word that a target will not come back. No slot waits for it any more, and those that
// needed it become Forfeited. The target must be Down. If it comes up nevertheless, it counts as having crashed.
func DeclareLost(m *Map, id rfs.TargetID) (*Map, error) {
	t := m.Target(id)
	switch {
	case t == nil:
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	case !m.Has(withLostTargets):
		return nil, fmt.Errorf("this needs version %d of the cluster: run `rfs cluster upgrade --force` first: %w",
			withLostTargets, rfs.ErrUnsupported)
	case t.State == Up:
		return nil, fmt.Errorf("target %s is up: `rfs target drain` retires it without a loss: %w", t.Name, rfs.ErrInvalid)
	case t.Lost:
		return m, nil
	}
	next := m.withTarget(id, func(t *Target) { t.Lost = true })
	next.cloneSlots()
	for _, s := range next.slots {
		s.Forfeiting = s.Forfeiting && !s.Names(id)
	}
	return next.withoutUnsynced(id), nil
}

// withoutUnsynced returns a copy of m in which a target that is down counts as having lost its unsynced writes.
func (m *Map) withoutUnsynced(id rfs.TargetID) *Map {
	next := new(*m)
	next.cloneSlots()
	changed := make([]bool, len(next.Targets))
	changed[next.number(id)] = true
	next.setMemberStates(Down, true, changed)
	return next
}

// IsAbsent reports whether a silent target at position i keeps a version with too few shards from being dropped. A
// draining member does not, while k holders are up and no fsync can count on it: such a version is not synced.
func (m *Map) IsAbsent(p *Pool, s *Slot, i int) bool {
	if m.IsSilent(s.IncomingAt(i)) && !m.Whole(s, i) {
		return true
	}
	counts := s.Past == nil || slices.ContainsFunc(s.Past, func(x Span) bool { return !x.Behind.Has(uint8(i)) })
	return m.IsSilent(s.Members[i]) && (counts || !m.Target(s.Members[i]).Draining || !m.hasHolders(p, s))
}

// AcceptLoss clears Slot.Forfeited, when the admin has dealt with the files. It fails while a slot is not rebuilt.
func AcceptLoss(m *Map) (*Map, error) {
	next, some := m.next(), false
	next.cloneSlots()
	for p, s := range next.slots {
		if !s.Forfeited {
			continue
		}
		s.Forfeited, some = false, true
		if next.beginEpoch(p, s); s.Forfeited {
			return nil, fmt.Errorf("slot %d of pool %s is not rebuilt yet: `rfs status` says what it waits for: %w",
				s.ID, p.Name, rfs.ErrInvalid)
		}
	}
	if !some {
		return m, nil
	}
	return next, nil
}
