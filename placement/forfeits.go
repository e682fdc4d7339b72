package placement

import "rfs"

// noteForfeit records whether a slot's new epoch goes on without the proof that it has all synced writes.
//
// A forfeit lasts until the slot has k holders again. No write is synced meanwhile, so a target that is only away for
// a while begins no new one. A further loss does: DeclareLost and ReviveIncomplete clear Forfeiting.
func (m *Map) noteForfeit(p *Pool, s *Slot) {
	forfeits := m.forfeits(p, s)
	if forfeits && !s.Forfeiting {
		s.ForfeitedAt = m.Epoch
	}
	s.Forfeiting = forfeits || s.Forfeiting && s.namesAny(m.isLost) && !m.hasLastHolders(p, s)
	s.Forfeited = s.Forfeited || s.Forfeiting
}

// LastForfeit returns the highest Slot.ForfeitedAt, also of removed pools. It visits all slots.
func (m *Map) LastForfeit() (last rfs.Epoch) {
	last = m.Removals.LastForfeit
	for _, s := range m.slots {
		last = max(last, s.ForfeitedAt)
	}
	return last
}
