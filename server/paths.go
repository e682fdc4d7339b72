package server

import (
	"context"
	"errors"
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
	// measuredAtOnce bounds the paths that are measured at a time.
	measuredAtOnce = 4
)

// Paths is what the servers of a process know of their paths to other nodes. The zero value is ready.
type Paths struct {
	mu        sync.Mutex
	to        map[rfs.NodeID]*path
	examining bool      // a server is in a round
	examined  time.Time // when the last round ended
	measuring int
}

// A path leads to one node. Paths.mu guards it.
type path struct {
	target   rfs.TargetID // of the last call
	due      time.Time    // when the node must have answered some call; zero if none waits
	answered time.Time
	suspect  time.Time // since when; zero if it is not

	measuring bool
	measured  time.Time
	slow      *lag.Report // what that has found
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
	if err == nil {
		p.answered = now
	}
	if p.due = (time.Time{}); p.suspect.IsZero() && (now.After(due) || err != nil && !errors.Is(err, context.Canceled)) {
		p.suspect = now
	}
}

// A suspicion is a path as it was when a round began.
type suspicion struct {
	path
	live *path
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
	for _, p := range ps.to {
		if !p.due.IsZero() && now.After(p.due) && p.suspect.IsZero() {
			p.suspect, p.due = p.due.Add(-lateCall), time.Time{}
		}
		if !p.suspect.IsZero() {
			all = append(all, suspicion{*p, p})
		}
	}
	return all, true
}

// endRound clears the suspects about which there is no report, and no measurement under way or due.
func (ps *Paths) endRound(all []suspicion, reports []lag.Report) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for i, x := range all {
		if p := x.live; reports[i].Wait == 0 && !p.measuring && p.measured.Equal(x.measured) && ps.measuring < measuredAtOnce {
			p.suspect = time.Time{}
		}
	}
	ps.examining, ps.examined = false, time.Now()
}

// beginMeasuring reports whether the caller is to measure a path. It must then call endMeasuring.
func (ps *Paths) beginMeasuring(p *path) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if p.measuring || time.Since(p.measured) < measureEvery || ps.measuring == measuredAtOnce {
		return false
	}
	p.measuring = true
	ps.measuring++
	return true
}

func (ps *Paths) endMeasuring(p *path, slow *lag.Report) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.measuring, p.measured, p.slow = false, time.Now(), slow
	ps.measuring--
}

// watchPaths examines the suspects in each round, and reports them until they are well or down. The leader needs a
// report every few seconds, so a round dials all at once, and waits for no measurement.
func (s *Server) watchPaths(to lag.Leader) {
	for pause.For(s.ctx, lag.Round/2) {
		all, ok := s.paths.beginRound()
		if !ok {
			continue
		}
		reports := make([]lag.Report, len(all))
		_ = parallel.For(len(all), len(all), func(i int) error {
			reports[i] = s.examinePath(&all[i])
			return nil
		})
		s.paths.endRound(all, reports)
		lag.Send(s.ctx, to, lag.Round, slices.DeleteFunc(reports, func(r lag.Report) bool { return r.Wait == 0 }))
	}
}

// examinePath returns the zero Report if nothing is known against the path.
func (s *Server) examinePath(x *suspicion) lag.Report {
	m := s.cmap.Load()
	n := m.NodeOf(x.target)
	if n == nil || !m.IsUp(x.target) {
		return lag.Report{}
	}
	if time.Since(x.answered) > lateCall && s.isCutFrom(n) {
		return lag.Report{Target: x.target, Wait: time.Since(x.suspect), Server: s.opts.Node.Name}
	}
	if s.paths.beginMeasuring(x.live) {
		s.wg.Go(func() { s.paths.endMeasuring(x.live, s.measurePath(m, linkprobe.End{Target: x.target, Addr: n.Addr})) })
	}
	if x.slow == nil || time.Since(x.measured) > 2*measureEvery {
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
	s.log.Debug("path measured", "to", to.Addr.Address, "took", took, "usual", usual)
	if usual == 0 || took < lag.Factor*usual {
		return nil
	}
	return &lag.Report{Target: to.Target, Wait: took, Usual: usual, Server: s.opts.Node.Name}
}
