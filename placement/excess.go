package placement

import (
	"cmp"
	"slices"

	"rfs"
)

// An Excess says by which part the shares of targets are smaller than their capacities demand. These targets are fuller
// than their positions explain: other programs use the disk, or its slots happen to have large files. What the positions
// do not explain stays about the same when positions move. Therefore the positions come to rest.
type Excess map[rfs.TargetID]float64

const (
	// tolerated is how much of a target's capacity may be used beyond what its positions explain. It is a little less than
	// the 10 points above the mean at which positions must move, because these are fewer at first than the plan's slack.
	tolerated = 0.08
	// leastFull is how full the cluster is taken to be at least. In an emptier one the positions have few bytes to move,
	// and would come back as it fills.
	leastFull = 0.25
	// steady is the change of an Excess for which no position moves.
	steady = 0.05
)

// FindExcess measures the excess of the targets. The used space in the map must be as new as the positions. The excess of
// a target stays as it was before if it has hardly changed.
func FindExcess(m *Map, before Excess) Excess {
	var used, weight float64
	for i := range m.Targets {
		if t := &m.Targets[i]; t.takesPart() {
			used += float64(t.Used)
			weight += t.weight()
		}
	}
	full := max(used/max(weight, 1), leastFull) // of a target of weight 1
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

// takesPart reports whether the target counts for the mean.
func (t *Target) takesPart() bool { return t.State == Up && !t.Draining && t.Capacity > 0 }

// loads returns the number of positions that each target is the member of.
func (m *Map) loads() map[rfs.TargetID]int {
	n := make(map[rfs.TargetID]int, len(m.Targets))
	for _, s := range m.slots {
		for _, t := range s.Members {
			n[t]++
		}
	}
	return n
}

// positionSize returns how many bytes a target has for each of its positions: the median of the targets.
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

// shares returns the map with capacities that give the targets their shares.
func (e Excess) shares(m *Map) *Map {
	view := m.ownTargets()
	for i := range view.Targets {
		t := &view.Targets[i]
		t.Capacity = int64(float64(t.Capacity) * (1 - e[t.ID]))
	}
	return view
}
