package server

import (
	"time"

	"rfs/internal/base/pause"
)

// upgradeEvery is how often a target of format 1 tries to upgrade its store.
const upgradeEvery = 5 * time.Second

// upgrader returns when the target's store has the newest format, or the server is closed.
func (s *Server) upgrader(t *target) {
	for pause.For(s.ctx, upgradeEvery) && !s.upgradeStore(t) {
	}
}

// upgradeStore gives the store the newest format if no server can go back to an older release any more. It reports
// whether the store has that format.
func (s *Server) upgradeStore(t *target) bool {
	if !s.Map().Has(withStoreFormat2) {
		return false
	}
	err := t.store.Upgrade()
	if err != nil {
		s.log.Warn("target keeps its old format for now", "target", t.name, "err", err)
	}
	return err == nil
}
