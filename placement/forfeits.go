package placement

import "rfs"

// noteForfeit records whether a slot's new epoch goes on without the proof that it has all synced writes.
func (m *Map) noteForfeit(s *Slot, forfeits bool) {
	if forfeits && !s.Forfeiting {
		s.ForfeitedAt = m.Epoch
	}
	s.Forfeited, s.Forfeiting = s.Forfeited || forfeits, forfeits
}

// LastForfeit returns the highest Slot.ForfeitedAt. It visits all slots.
func (m *Map) LastForfeit() (last rfs.Epoch) {
	for _, s := range m.slots {
		last = max(last, s.ForfeitedAt)
	}
	return last
}
