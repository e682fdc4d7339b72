package server

import (
	"context"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/lag"
)

// A server that misses another cannot rebuild or fold the stripes that they share. The metadata leader may hear from
// both, so the server tells it.

// paths has the nodes to which a call has failed.
type paths struct {
	mu     sync.Mutex
	missed map[rfs.NodeID]missedNode
}

type missedNode struct {
	target rfs.TargetID
	since  time.Time
}

func (ps *paths) miss(node rfs.NodeID, target rfs.TargetID) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if _, known := ps.missed[node]; !known {
		if ps.missed == nil {
			ps.missed = map[rfs.NodeID]missedNode{}
		}
		ps.missed[node] = missedNode{target, time.Now()}
	}
}

// watchPaths tries the missed nodes in each round, and reports them until they answer or are down.
func (s *Server) watchPaths(to lag.Leader) {
	for pause.For(s.ctx, lag.Round/2) {
		lag.Send(s.ctx, to, lag.Round, s.tryMissed())
	}
}

func (s *Server) tryMissed() (still []lag.Report) {
	var tries sync.WaitGroup
	s.paths.mu.Lock()
	for node, x := range s.paths.missed {
		tries.Go(func() {
			cut := s.isCutFrom(x.target)
			s.paths.mu.Lock()
			defer s.paths.mu.Unlock()
			if cut {
				still = append(still, lag.Report{Target: x.target, Wait: time.Since(x.since), Server: s.opts.Node.Name})
			} else {
				delete(s.paths.missed, node)
			}
		})
	}
	s.paths.mu.Unlock()
	tries.Wait()
	return still
}

// isCutFrom reports whether a target is up, and its node takes no connection. An old one may only be busy.
func (s *Server) isCutFrom(id rfs.TargetID) bool {
	m := s.cmap.Load()
	if !m.IsUp(id) || m.NodeOf(id) == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(s.ctx, lag.Round)
	defer cancel()
	conn, err := s.peers.T.Dial(ctx, m.NodeOf(id).Addr)
	if err == nil {
		_ = conn.Close()
	}
	return err != nil
}
