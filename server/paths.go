package server

import (
	"bytes"
	"cmp"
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
	// A path is measured at most every measureEvery. After a measurement of lag.LeastWait it rests for longer.
	measureEvery, measureSlowEvery = 2 * lag.Round, 15 * lag.Round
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
	dues     []time.Time  // when each call that waits will be late
	answered time.Time
	suspect  time.Time // since when; zero if it is not

	measuring bool
	measured  time.Time  // when the last measurement ended
	found     lag.Report // its times
}

func (p *path) isSlow() bool { return p.found.Usual > 0 && p.found.Wait >= lag.Factor*p.found.Usual }

// dueOf returns when a call that begins now is late. It returns zero for a SYNC that waits for the target's next flush.
func dueOf(op wire.Op, hdr []byte) time.Time {
	if op != wire.OpSync {
		return time.Now().Add(lateCall)
	}
	if c, err := wire.DecodeCommon(hdr); err == nil && c.Flags&wire.FlagLater != 0 {
		return time.Time{}
	}
	return time.Now().Add(lateSync)
}

// begin notes a call.
func (ps *Paths) begin(node rfs.NodeID, target rfs.TargetID, due time.Time) {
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
	if p.target = target; !due.IsZero() {
		p.dues = append(p.dues, due)
	}
}

func (ps *Paths) end(node rfs.NodeID, due time.Time, err error) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p, now := ps.to[node], time.Now()
	if err == nil {
		p.answered = now
	}
	if i := slices.Index(p.dues, due); i >= 0 {
		p.dues = slices.Delete(p.dues, i, i+1)
	}
	late, failed := !due.IsZero() && now.After(due), err != nil && !errors.Is(err, context.Canceled)
	if p.suspect.IsZero() && (late || failed) {
		p.suspect = now
	}
}

// A suspicion is a path as it was when a round began.
type suspicion struct {
	path
	live *path

	report lag.Report // zero if nothing is known against the path
	isOpen bool       // its node is up, and not cut off
}

// beginRound returns the suspects, first those that were measured longest ago. It returns false if another server has
// the round, or has just had it.
func (ps *Paths) beginRound() (all []suspicion, ok bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	now := time.Now()
	if ps.examining || now.Sub(ps.examined) < lag.Round/2 {
		return nil, false
	}
	ps.examining = true
	for _, p := range ps.to {
		if i := slices.IndexFunc(p.dues, now.After); i >= 0 && p.suspect.IsZero() {
			p.suspect = p.dues[i]
			p.dues = slices.DeleteFunc(p.dues, now.After)
		}
		if !p.suspect.IsZero() {
			all = append(all, suspicion{path: *p, live: p})
		}
	}
	slices.SortFunc(all, func(a, b suspicion) int {
		return cmp.Or(a.measured.Compare(b.measured), bytes.Compare(a.target[:], b.target[:]))
	})
	return all, true
}

// endRound clears the suspects that are down, or have passed a measurement. It returns the paths that the caller is
// to measure. Each of these takes a call of endMeasuring.
func (ps *Paths) endRound(all []suspicion) (toMeasure []suspicion) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for _, x := range all {
		p, rest := x.live, measureEvery
		if p.found.Wait >= lag.LeastWait {
			rest = measureSlowEvery
		}
		switch {
		case p.measuring || !p.measured.Equal(x.measured): // the next round has the result
		case x.report.Wait == 0 && !x.isOpen:
			p.suspect, p.found = time.Time{}, lag.Report{}
		case x.report.Wait == 0 && p.measured.After(p.suspect):
			p.suspect = time.Time{}
		case x.isOpen && time.Since(p.measured) >= rest && ps.measuring < measuredAtOnce:
			p.measuring, toMeasure = true, append(toMeasure, x)
			ps.measuring++
		}
	}
	ps.examining, ps.examined = false, time.Now()
	return toMeasure
}

func (ps *Paths) endMeasuring(p *path, found lag.Report) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p.measuring, p.measured, p.found = false, time.Now(), found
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
		m := s.cmap.Load()
		_ = parallel.For(len(all), len(all), func(i int) error {
			s.examinePath(m, &all[i])
			return nil
		})
		for _, x := range s.paths.endRound(all) {
			s.wg.Go(func() { s.paths.endMeasuring(x.live, s.measurePath(m, x.target)) })
		}
		var reports []lag.Report
		for _, x := range all {
			if x.report.Wait > 0 {
				reports = append(reports, x.report)
			}
		}
		lag.Send(s.ctx, to, lag.Round, reports)
	}
}

// examinePath sets report and isOpen.
func (s *Server) examinePath(m *placement.Map, x *suspicion) {
	switch n := m.NodeOf(x.target); {
	case n == nil || !m.IsUp(x.target):
	case time.Since(x.answered) > lateCall && s.isCutFrom(n, x.target):
		x.report = lag.Report{Target: x.target, Wait: time.Since(x.suspect), Server: s.opts.Node.Name}
	case x.isSlow():
		x.report, x.isOpen = x.found, true
	default:
		x.isOpen = true
	}
}

// isCutFrom reports whether a node takes no new connection, and does not answer on the old one either. The old one may
// only be busy, and a new one may need seconds to fall back from RDMA to TCP.
func (s *Server) isCutFrom(n *placement.Node, target rfs.TargetID) bool {
	ctx, cancel := context.WithTimeout(s.ctx, lag.Round)
	defer cancel()
	answers := make(chan error, 2)
	s.wg.Go(func() { answers <- linkprobe.Knock(ctx, s.peers.T, n.Addr) })
	s.wg.Go(func() {
		c, err := s.peers.Conn(ctx, n.Addr)
		if err == nil {
			_, err = c.Call(ctx, wire.OpTargetStat, wire.AppendCommon(nil, &wire.Common{Target: target}), nil, nil)
		}
		answers <- err
	})
	for range cap(answers) {
		if <-answers == nil {
			return false
		}
	}
	return true
}

// measurePath returns the times of a path and of others.
func (s *Server) measurePath(m *placement.Map, to rfs.TargetID) lag.Report {
	probes := linkprobe.Prober{Transport: s.peers.T, Arena: s.opts.Background, Self: s.opts.Node.ID}
	took, usual := probes.Compare(s.ctx, m, []rfs.TargetID{to}, lag.LeastWait)
	s.log.Debug("path measured", "to", m.NodeOf(to).Name, "took", took, "usual", usual)
	return lag.Report{Target: to, Wait: took, Usual: usual, Server: s.opts.Node.Name}
}
