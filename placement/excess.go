package placement

import (
	"cmp"
	"slices"

	"rfs"
)

// An Excess maps a target to the fraction by which its share is reduced. It lists targets that are fuller than their
// number of positions explains, because other programs use the disk or their slots happen to hold large files. This
// unexplained usage hardly changes when positions move, so the balancing converges.
type Excess map[rfs.TargetID]float64

const (
	// tolerated is the fraction of a target's capacity that may be used beyond what its positions explain. The goal is
	// to move positions when a target is 10 percentage points fuller than the mean. The value is a little lower,
	// because the planner's slack absorbs a small excess.
	tolerated = 0.08
	// leastFull is the lowest fill level that FindExcess assumes for the cluster. In an emptier cluster, moving
	// positions would free few bytes, and they would move back as it fills.
	leastFull = 0.25
	// steady is the hysteresis of an Excess: a smaller change moves no position.
	steady = 0.05
)

// FindExcess computes each target's excess. The used space in the map must reflect the current positions. If a
// target's excess has hardly changed, it keeps its previous value from before.
func FindExcess(m *Map, before Excess) Excess {
	var used, weight float64
	for i := range m.Targets {
		if t := &m.Targets[i]; t.takesPart() {
			used += float64(t.Used)
			weight += t.weight()
		}
	}
	full := max(used/max(weight, 1), leastFull) // the bytes used for each unit of weight
	e, loads, size := Excess{}, m.loads(), m.positionSize()
	for i := range m.Targets {
		t := &m.Targets[i]
		if !t.takesPart() {
			continue
		}
		beyond := (float64(t.Used)-float64(loads[t.ID])*size)/float64(t.Capacity) - tolerated
		x := min(max(beyond/(full*cmp.Or(t.Weight, 1)), 0), 1)
		if was := before[t.ID]; max(x-was, was-x) < steady {
			x = was
		}
		if x > 0 {
			e[t.ID] = x
		}
	}
	return e
}

// takesPart reports whether the target counts towards the cluster's mean fill level.
func (t *Target) takesPart() bool { return t.State == Up && !t.Draining && t.Capacity > 0 }

// loads returns the number of slots in which each target is a member.
func (m *Map) loads() map[rfs.TargetID]int {
	n := make(map[rfs.TargetID]int, len(m.Targets))
	for _, s := range m.slots {
		for _, t := range s.Members {
			n[t]++
		}
	}
	return n
}

// positionSize estimates the bytes in one position, as the median over all targets.
func (m *Map) positionSize() float64 {
	var sizes []float64
	loads := m.loads()
	for i := range m.Targets {
		if t := &m.Targets[i]; t.takesPart() && loads[t.ID] > 0 {
			sizes = append(sizes, float64(t.Used)/float64(loads[t.ID]))
		}
	}
	if len(sizes) == 0 {
		return 0
	}
	slices.Sort(sizes)
	return sizes[len(sizes)/2]
}

// shares returns a copy of the map in which each target's capacity is reduced by its excess.
func (e Excess) shares(m *Map) *Map {
	view := m.cloneTargets()
	for i := range view.Targets {
		t := &view.Targets[i]
		t.Capacity = int64(float64(t.Capacity) * (1 - e[t.ID]))
	}
	return view
}
