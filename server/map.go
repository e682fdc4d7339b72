package server

import (
	"context"
	"errors"

	"rfs"
	"rfs/internal/observe/trace"
	"rfs/placement"
	"rfs/server/internal/chore"
)

// refreshMap fetches the map of epoch min or a later one from the metadata service.
// Concurrent callers share one fetch. If there is no such map yet, the old one stays.
func (s *Server) refreshMap(ctx context.Context, min rfs.Epoch) {
	defer trace.TimerOf(ctx).Enter(trace.Queue).Leave()
	select {
	case s.fetch <- struct{}{}:
	case <-ctx.Done():
		return
	}
	defer func() { <-s.fetch }()
	if s.cmap.Load().Epoch >= min {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, chore.CallTimeout)
	defer cancel()
	if err := s.fetchMap(ctx, min); err != nil && !errors.Is(err, context.Canceled) {
		s.log.Warn("cluster map not fetched", "epoch", min, "err", err)
	}
}

func (s *Server) fetchMap(ctx context.Context, min rfs.Epoch) error {
	m, err := s.opts.Meta.Map(ctx, min)
	if err == nil {
		s.setMap(m)
	}
	return err
}

// setMap installs m if it is newer than the current map. It first waits for the changes that were admitted under the
// old map.
func (s *Server) setMap(m *placement.Map) {
	s.gate.Lock()
	was := s.cmap.Load().Epoch
	if m.Epoch >= was+placement.EpochLeap/2 { // a recovery may have leapt from a map older than was
		for _, t := range s.targets {
			t.forgetDeletions()
		}
	}
	newer := m.Epoch > was
	if newer {
		s.cmap.Store(m)
	}
	s.gate.Unlock()
	if newer {
		s.log.Debug("cluster map", "epoch", m.Epoch)
		for _, t := range s.targets {
			t.resync.MapChanged()
		}
	}
}
