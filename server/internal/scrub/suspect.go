package scrub

import (
	"slices"

	"rfs/chunkstore"
	"rfs/internal/base/pause"
)

// Suspect takes a bad version that a rebuild has met, as if the scrub had found it. If it cannot be repaired, the
// status then reports it without waiting for the next pass.
func (s *Scrubber) Suspect(bad chunkstore.BadVersion) {
	s.mu.Lock()
	defer s.mu.Unlock()
	same := func(x chunkstore.BadVersion) bool { return x.Key == bad.Key && x.Tag == bad.Tag }
	if s.plan.index(&bad) < 0 && len(s.damaged) < maxFindings && !slices.ContainsFunc(s.damaged, same) {
		s.damaged = append(s.damaged, bad)
		pause.Signal(s.wake)
	}
}
