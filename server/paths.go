package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/linkprobe"
	"rfs/internal/observe/lag"
	"rfs/placement"
	"rfs/transport/wire"
)

// A server cannot rebuild or fold the stripes that it shares with another if the path between them is broken or slow.
// Clients and the metadata leader may reach both, so the server tells the leader. A call that fails or is late only
// raises the suspicion, since it may have waited for a disk or for clients. A probe decides:
//
//	cut    the node is up, and takes no new connection
//	slow   a transfer to its memory takes lag.LeastWait, and lag.Factor times as long as one to other nodes

const (
	// A call is late after lateCall. A flush may take longer on a healthy disk.
	lateCall, lateSync = time.Second, 5 * time.Second
	// measureEvery bounds the load that probes put on a path.
	measureEvery = 15 * lag.Round
	// pathsAtOnce bounds the nodes that are examined at a time.
	pathsAtOnce = 16
)

// Paths is what the servers of a process know of their paths to other nodes. The zero value is ready.
type Paths struct {
	mu        sync.Mutex
	to        map[rfs.NodeID]*path
	examining bool      // a server is in a round
	examined  time.Time // when the last round ended
}

// A path leads to one node. Paths.mu guards the first group of fields, and the others belong to the server that is in
// a round.
type path struct {
	target  rfs.TargetID // of the last call
	due     time.Time    // when the node must have answered some call; zero if none waits
	suspect time.Time    // since when; zero if it is not

	measured time.Time
	slow     *lag.Report // what that has found
}

// begin notes a call, and returns the argument for end.
func (ps *Paths) begin(node rfs.NodeID, target rfs.TargetID, op wire.Op) (due time.Time) {
	if due = time.Now().Add(lateCall); op == wire.OpSync {
		due = time.Now().Add(lateSync)
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if ps.to == nil {
		ps.to = map[rfs.NodeID]*path{}
	}
	p := ps.to[node]
	if p == nil {
		p = new(path)
		ps.to[node] = p
	}
	if p.target = target; p.due.IsZero() || due.Before(p.due) {
		p.due = due
	}
	return due
}

func (ps *Paths) end(node rfs.NodeID, due time.Time, err error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p, now := ps.to[node], time.Now()
	if p.due = (time.Time{}); p.suspect.IsZero() && (now.After(due) || err != nil && !errors.Is(err, context.Canceled)) {
		p.suspect = now
	}
}

// A suspicion is a path, with its guarded fields as they were when a round began.
type suspicion struct {
	*path
	about rfs.TargetID
	since time.Time
}

// beginRound returns the suspects. It returns false if another server has the round, or has just had it.
func (ps *Paths) beginRound() (all []suspicion, ok bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	now := time.Now()
	if ps.examining || now.Sub(ps.examined) < lag.Round/2 {
		return nil, false
	}
	ps.examining = true
	for p := range maps.Values(ps.to) {
		if !p.due.IsZero() && now.After(p.due) && p.suspect.IsZero() {
			p.suspect, p.due = p.due.Add(-lateCall), time.Time{}
		}
		if !p.suspect.IsZero() {
			all = append(all, suspicion{p, p.target, p.suspect})
		}
	}
	return all, true
}

// endRound clears the suspects about which there is no report.
func (ps *Paths) endRound(all []suspicion, reports []lag.Report) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i, x := range all {
		if reports[i].Wait == 0 {
			x.suspect = time.Time{}
		}
	}
	ps.examining, ps.examined = false, time.Now()
}

// watchPaths examines the suspects in each round, and reports them until they are well or down.
func (s *Server) watchPaths(to lag.Leader) {
	for pause.For(s.ctx, lag.Round/2) {
		all, ok := s.paths.beginRound()
		if !ok {
			continue
		}
		reports := make([]lag.Report, len(all))
		_ = parallel.For(len(all), pathsAtOnce, func(i int) error {
			reports[i] = s.examinePath(all[i])
			return nil
		})
		s.paths.endRound(all, reports)
		lag.Send(s.ctx, to, lag.Round, slices.DeleteFunc(reports, func(r lag.Report) bool { return r.Wait == 0 }))
	}
}

// examinePath returns the zero Report if the path is well.
func (s *Server) examinePath(x suspicion) lag.Report {
	m := s.cmap.Load()
	n := m.NodeOf(x.about)
	if n == nil || !m.IsUp(x.about) {
		return lag.Report{}
	}
	if s.isCutFrom(n) {
		x.measured = time.Time{}
		return lag.Report{Target: x.about, Wait: time.Since(x.since), Server: s.opts.Node.Name}
	}
	if time.Since(x.measured) >= measureEvery {
		x.slow, x.measured = s.measurePath(m, linkprobe.End{Target: x.about, Addr: n.Addr}), time.Now()
	}
	if x.slow == nil {
		return lag.Report{}
	}
	return *x.slow
}

// isCutFrom reports whether a node takes no connection. An old one may only be busy.
func (s *Server) isCutFrom(n *placement.Node) bool {
	ctx, cancel := context.WithTimeout(s.ctx, lag.Round)
	defer cancel()
	conn, err := s.peers.T.Dial(ctx, n.Addr)
	if err == nil {
		_ = conn.Close()
	}
	return err != nil
}

// measurePath returns a report if the path is slow, or nil.
func (s *Server) measurePath(m *placement.Map, to linkprobe.End) *lag.Report {
	others := func(yield func(linkprobe.End) bool) {
		for i := range m.Targets {
			t := &m.Targets[i]
			if t.State == placement.Up && t.Node != s.opts.Node.ID && !yield(linkprobe.End{Target: t.ID, Addr: m.NodeOf(t.ID).Addr}) {
				return
			}
		}
	}
	probes := linkprobe.Prober{Transport: s.peers.T, Arena: s.opts.Background}
	took, usual := probes.Compare(s.ctx, []linkprobe.End{to}, others, lag.LeastWait)
	if usual == 0 || took < lag.Factor*usual {
		return nil
	}
	return &lag.Report{Target: to.Target, Wait: took, Usual: usual, Server: s.opts.Node.Name}
}
