package stripeio

import (
	"context"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/linkprobe"
	"rfs/internal/observe/lag"
	"rfs/placement"
)

// The metadata leader takes a node down that clients miss, although it reaches that node itself. So only they can tell
// when the node may return. They try it until they get a connection, and report each failure.

const (
	// knockTime exceeds the 5 s after which a dial falls back from RDMA to TCP.
	knockTime = 7 * time.Second
	// missedFor ends the tries, since the node may simply be dead.
	missedFor = time.Hour
)

// A miss is a node, with its targets that are down and have given no answer.
type miss struct {
	node    *placement.Node
	targets []*target
}

// reportMisses tries the missed nodes in the background.
func (ts *Targets) reportMisses(to lag.Leader) {
	all := ts.misses()
	if len(all) == 0 {
		return
	}
	ts.work.Go(func() {
		reports := make([]lag.Report, len(all))
		_ = parallel.For(len(all), len(all), func(i int) error {
			reports[i] = lag.Report{Target: all[i].targets[0].id, Missed: !ts.reaches(all[i])}
			return nil
		})
		lag.Send(ts.work.Ctx, to, lag.Round, slices.DeleteFunc(reports, func(r lag.Report) bool { return !r.Missed }))
	})
}

// misses returns none if most nodes are silent: the client then has trouble of its own.
func (ts *Targets) misses() (all []miss) {
	m := ts.Map()
	if m.UpTargets() == len(m.Targets) {
		return nil
	}
	index := map[rfs.NodeID]int{}
	nodes, silent := map[rfs.NodeID]bool{}, map[rfs.NodeID]bool{}
	for i := range m.Targets {
		t := &m.Targets[i]
		v, known := ts.byID.Load(t.ID)
		if nodes[t.Node] = true; !known || !v.(*target).isSilent() {
			continue
		}
		if silent[t.Node] = true; m.IsUp(t.ID) || m.NodeOf(t.ID) == nil {
			continue
		}
		if _, ok := index[t.Node]; !ok {
			index[t.Node], all = len(all), append(all, miss{node: m.NodeOf(t.ID)})
		}
		x := &all[index[t.Node]]
		x.targets = append(x.targets, v.(*target))
	}
	if 2*len(silent) > len(nodes) {
		return nil
	}
	return all
}

// isSilent reports whether the client has reported the target since its last answer, and within missedFor.
func (s *target) isSilent() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reported.After(time.Unix(0, s.answered.Load())) && time.Since(s.reported) < missedFor
}

// reaches reports whether a node takes a new connection. Its targets then no longer count as silent.
func (ts *Targets) reaches(x miss) bool {
	ctx, cancel := context.WithTimeout(ts.work.Ctx, knockTime)
	defer cancel()
	if linkprobe.Knock(ctx, ts.cfg.Transport, x.node.Addr) != nil {
		return false
	}
	for _, s := range x.targets {
		s.mu.Lock()
		s.reported = time.Time{}
		s.mu.Unlock()
	}
	return true
}
