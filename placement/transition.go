package placement

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"rfs"
)

// Transitions are the functions by which commands of the metadata's state machine
// change the cluster map: those below, and those in moves.go. A transition never
// modifies the Map that it is given. It returns one of these:
//
//   - the next Map, with the changed epochs raised by 1 and the tables of Index built;
//   - the same Map, if there is nothing to change;
//   - an error that names what is wrong.

// AddNode registers a node, or updates the name, domain and address of a known one. A known node keeps its
// Maintenance.
func AddNode(m *Map, n Node) (*Map, error) {
	if n.ID.IsZero() {
		return nil, fmt.Errorf("node %q has no id: %w", n.Name, rfs.ErrInvalid)
	}
	i := slices.IndexFunc(m.Nodes, func(o Node) bool { return o.ID == n.ID })
	if i >= 0 {
		n.Maintenance = m.Nodes[i].Maintenance
	}
	if i >= 0 && m.Nodes[i] == n {
		return m, nil
	}
	next := m.next()
	next.Nodes = slices.Clone(m.Nodes)
	if i >= 0 {
		next.Nodes[i] = n
	} else {
		next.Nodes = append(next.Nodes, n)
	}
	return next.indexed(), nil
}

// RemoveNode forgets a node that has no targets.
func RemoveNode(m *Map, id rfs.NodeID) (*Map, error) {
	n := m.Node(id)
	if n == nil {
		return nil, fmt.Errorf("node %v: %w", id, rfs.ErrNotFound)
	}
	if i := slices.IndexFunc(m.Targets, func(t Target) bool { return t.Node == id }); i >= 0 {
		return nil, fmt.Errorf("node %s has target %s: remove its targets first: %w", n.Name, m.Targets[i].Name, rfs.ErrNotEmpty)
	}
	next := m.next()
	next.Nodes = slices.DeleteFunc(slices.Clone(m.Nodes), func(n Node) bool { return n.ID == id })
	return next.indexed(), nil
}

// AddTarget registers a new target, or updates the node, name, capacity and used space of a known one. A known target
// keeps its weight, its state, and whether it drains; SetTargetState changes the state.
func AddTarget(m *Map, t Target) (*Map, error) {
	switch {
	case t.ID.IsZero():
		return nil, fmt.Errorf("target %q has no id: %w", t.Name, rfs.ErrInvalid)
	case m.Node(t.Node) == nil:
		return nil, fmt.Errorf("target %s: node %v is not registered: %w", t.Name, t.Node, rfs.ErrNotFound)
	case t.Capacity < 0 || t.Used < 0 || t.Weight < 0:
		return nil, fmt.Errorf("target %s: capacity %d, used %d, weight %v: none may be negative: %w", t.Name, t.Capacity, t.Used, t.Weight, rfs.ErrInvalid)
	}
	t.Incomplete = false
	old := m.Target(t.ID)
	if old == nil {
		next := m.next()
		next.Targets = append(slices.Clone(m.Targets), t)
		return next.indexed(), nil
	}
	t.State, t.Since, t.DownSince, t.Weight, t.Draining = old.State, old.Since, old.DownSince, old.Weight, old.Draining
	t.Lost = old.Lost
	if *old == t {
		return m, nil
	}
	return m.withTarget(t.ID, func(known *Target) { *known = t }), nil
}

// UpdateTargetSpace records how full a target is. It does not raise the map's epoch.
func UpdateTargetSpace(m *Map, id rfs.TargetID, capacity, used int64) (*Map, error) {
	t := m.Target(id)
	if t == nil {
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	}
	if t.Capacity == capacity && t.Used == used {
		return m, nil
	}
	next := m.withTarget(id, func(t *Target) { t.Capacity, t.Used = capacity, used })
	next.Epoch = m.Epoch
	return next, nil
}

// SetTargetWeight changes the target's Weight; Rebalance will act on it.
func SetTargetWeight(m *Map, id rfs.TargetID, weight float64) (*Map, error) {
	t := m.Target(id)
	switch {
	case t == nil:
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	case !(weight >= 0 && weight <= 1e6):
		return nil, fmt.Errorf("target %s: weight %v: want 0 (which means 1) to 1e6: %w", t.Name, weight, rfs.ErrInvalid)
	case t.Weight == weight:
		return m, nil
	}
	return m.withTarget(id, func(t *Target) { t.Weight = weight }), nil
}

// SetTargetState sets the state of the targets, and raises the epoch of each of their slots once. The states mean:
//
//	Down: left out of reads and writes until they come back;
//	Up:   back, with everything that they ever acknowledged. They are Syncing in
//	      all their slots, because writes or deletions may have missed them.
//
// A target that stopped cleanly and was never Down needs no transition at all.
func SetTargetState(m *Map, state TargetState, ids ...rfs.TargetID) (*Map, error) {
	return m.setStates(state, false, ids)
}

// ReviveTarget marks the target as Up, and records that it may have lost unsynced writes. It does not matter whether
// the target was Down before.
func ReviveTarget(m *Map, id rfs.TargetID) (*Map, error) {
	return m.setStates(Up, true, []rfs.TargetID{id})
}

func (m *Map) setStates(state TargetState, lossy bool, ids []rfs.TargetID) (*Map, error) {
	next := m.next().cloneTargets()
	changed, some := make([]bool, len(next.Targets)), false // indexed like Targets
	for _, id := range ids {
		t := next.Target(id)
		if t == nil {
			return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
		}
		if t.State != state || state == Up {
			changed[next.number(id)], some = true, true
		}
		if t.State = state; state == Up {
			t.Since, t.DownSince, t.Lost = next.Epoch, 0, false
		}
	}
	if !some {
		return m, nil
	}
	next.cloneSlots()
	if !next.setMemberStates(state, lossy, changed) && slices.Equal(next.Targets, m.Targets) {
		return m, nil
	}
	return next, nil
}

func (m *Map) setMemberStates(state TargetState, lossy bool, changed []bool) (touched bool) {
	has := func(id rfs.TargetID) bool {
		n := m.number(id)
		return n >= 0 && changed[n]
	}
	for p, s := range m.slots {
		hit := false
		for j, t := range s.Members {
			pos, member, incoming := uint8(j), has(t), s.Incoming != nil && has(s.Incoming[j])
			if member && state == Up {
				s.Syncing.Add(pos)
			}
			if member && lossy {
				s.changeHistory(func(x *Span) { x.Behind.Add(pos) })
			}
			if incoming && lossy {
				s.changeHistory(func(x *Span) { x.Incoming.Remove(pos) })
			}
			hit = hit || member || incoming
		}
		if hit {
			m.beginEpoch(p, s)
			touched = true
		}
	}
	return touched
}

// A SlotEpoch names a slot, and the epoch in which a target compared it with the other members.
type SlotEpoch struct {
	Pool  rfs.PoolID
	Slot  rfs.SlotID
	Epoch rfs.Epoch
	Lost  Epochs // the result of Map.Lost at that time
}

// SetSlotsSynced records that the target has caught up in the slots: a Syncing member becomes readable, and an
// incoming target becomes the member. A returning member keeps its position, unless its replacement finished first or
// the member is draining. The report of a readable member only answers Map.AwaitsReport.
//
// The target reports the epochs under which it finished. A slot that has a later
// epoch stays as it is. The target then looks at the new map, and reports the slot
// again unless it was Down or restarted in between.
func SetSlotsSynced(m *Map, target rfs.TargetID, synced ...SlotEpoch) *Map {
	return SetTargetsSynced(m, Synced{target, synced})
}

// Synced lists the slots that a target reports as in sync.
type Synced struct {
	Target rfs.TargetID
	Slots  []SlotEpoch
}

// SetTargetsSynced is SetSlotsSynced for several targets at once. Two of them may report one slot under the same epoch.
func SetTargetsSynced(m *Map, reports ...Synced) *Map {
	reports = slices.DeleteFunc(slices.Clone(reports), func(r Synced) bool { return !m.IsUp(r.Target) })
	if len(reports) == 0 {
		return m
	}
	next := m.next()
	next.cloneSlots()
	changed := false
	for _, r := range reports {
		for _, x := range r.Slots {
			if p := m.Pool(x.Pool); p != nil && int(x.Slot) < len(p.Slots) && p.Slots[x.Slot].Epoch == x.Epoch {
				changed = next.setSynced(r.Target, x) || changed
			}
		}
	}
	if !changed {
		return m
	}
	return next
}

// setSynced marks the target as in sync in one slot. It returns false if that changes nothing.
func (m *Map) setSynced(target rfs.TargetID, x SlotEpoch) bool {
	p := m.Pool(x.Pool)
	s := &p.Slots[x.Slot]
	i := s.IncomingIndex(target)
	moved := i >= 0
	if moved {
		s.Members = slices.Clone(s.Members)
		s.Members[i] = target
		s.setIncoming(i, rfs.TargetID{})
	} else if i = s.Index(target); i < 0 {
		return false
	} else if !s.Syncing.Has(uint8(i)) {
		return m.setAlive(p, s)
	}
	if m.Has(withCancelledMoves) && s.Members[i] == target && !s.IncomingAt(i).IsZero() && !m.Target(target).Draining {
		s.setIncoming(i, rfs.TargetID{})
	}
	s.Syncing.Remove(uint8(i))
	s.changeHistory(func(x *Span) { x.Behind.Remove(uint8(i)) })
	s.Lost = s.Lost.Join(x.Lost)
	if moved || s.Stale.Has(uint8(i)) {
		m.addHolder(p, s, i)
	}
	m.beginEpoch(p, s)
	return true
}

// setAlive records that the Whole members of a slot are alive. It returns false if the slot did not wait for that.
func (m *Map) setAlive(p *Pool, s *Slot) bool {
	if !m.AwaitsReport(p, s) {
		return false
	}
	m.narrowHolders(s, int(p.Scheme.K))
	m.beginEpoch(p, s)
	return true
}

// AddPool makes a pool on the targets that are Up and not draining. unit, cell
// and nslots may be 0 for the defaults.
func AddPool(m *Map, name string, s Scheme, unit, cell uint32, nslots int) (*Map, error) {
	return AddPoolOn(m, name, s, unit, cell, nslots, nil)
}

// AddPoolOn is like AddPool, but reuses the members that an earlier AddPool has chosen, listed slot by slot. That is
// a hundred times as fast. If the map no longer allows these members, it chooses new ones.
func AddPoolOn(m *Map, name string, s Scheme, unit, cell uint32, nslots int, members []rfs.TargetID) (*Map, error) {
	odd := func(r rune) bool { return r == '/' || unicode.IsSpace(r) || !unicode.IsPrint(r) }
	if name == "" || len(name) > rfs.MaxName || strings.ContainsFunc(name, odd) {
		return nil, fmt.Errorf("pool name %q: want 1 to %d bytes, without space or '/': %w", name, rfs.MaxName, rfs.ErrInvalid)
	}
	if m.PoolByName(name) != nil {
		return nil, fmt.Errorf("pool %s: %w", name, rfs.ErrExist)
	}
	unit, nslots = cmp.Or(unit, rfs.DefaultUnit), cmp.Or(nslots, DefaultSlots(len(m.Targets)))
	p := Pool{Name: name, Scheme: s, Unit: unit, Cell: cmp.Or(cell, min(rfs.DefaultCell, unit))}
	for i := range m.Pools {
		last := max(m.Pools[i].ID, m.Removals.Highest)
		if last+2 < last { // fsck counts pools from 1
			return nil, fmt.Errorf("pool %s: the numbers of pools are used up: %w", name, rfs.ErrNoSpace)
		}
		p.ID = max(p.ID, last+1)
	}
	err := s.Validate()
	if err == nil {
		err = p.Layout(0).Validate()
	}
	if err == nil {
		if p.Slots = assigned(m, s, nslots, members); p.Slots == nil {
			p.Slots, err = Assign(m, p.ID, s, nslots)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("pool %s: %w", name, err)
	}
	next := m.next()
	next.Pools = append(slices.Clone(m.Pools), p)
	return next.indexed(), nil
}

// StartDrain marks the target as draining. From Version2 on, PlanBalance then moves its positions, a few at a time. In
// older versions StartDrain itself starts a move for each position that the target holds or was about to receive, and
// calling it again starts the moves that had no destination before. The drain ends when SetSlotsSynced has been called
// for all positions; RemoveTarget then succeeds.
//
// The drain of a target that is down also gives up its unsynced writes, but never its synced ones (Map.IsAbsent).
func StartDrain(m *Map, id rfs.TargetID) (*Map, error) {
	t := m.Target(id)
	if t == nil {
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	}
	next := m
	if !t.Draining {
		next = m.withTarget(id, func(t *Target) { t.Draining = true })
	}
	if m.IsSilent(id) && m.Has(withSilentDrains) {
		next = next.withoutUnsynced(id)
		next.Epoch = m.Epoch + 1
	}
	var moves []Move
	for i := range next.Pools {
		p := &next.Pools[i]
		view := next
		if next.Has(withPlannedMoves) {
			view = next.without(nil)
		}
		mvs := evacuate(view, p.ID)
		if stuck := p.stuck(id, mvs); stuck > 0 {
			return nil, fmt.Errorf("target %s: %d slots of pool %s (%v) have no other target to go to: add targets, or make space on the others: %w",
				t.Name, stuck, p.Name, p.Scheme, rfs.ErrNoSpace)
		}
		moves = append(moves, mvs...)
	}
	if next.Has(withPlannedMoves) {
		return next, nil
	}
	return startDrainMoves(m, next, moves)
}

// stuck returns how many positions would stay on the target after the moves.
func (p *Pool) stuck(id rfs.TargetID, moves []Move) (n int) {
	leaves := map[rfs.SlotID]bool{}
	for _, mv := range moves {
		leaves[mv.Slot] = leaves[mv.Slot] || mv.From == id
	}
	for i := range p.Slots {
		s := &p.Slots[i]
		if at := s.Index(id); at >= 0 && s.IncomingAt(at).IsZero() && !leaves[s.ID] {
			n++
		}
	}
	return n
}

// CancelDrain ends the drain: positions that have not left the target yet stay on it.
func CancelDrain(m *Map, id rfs.TargetID) (*Map, error) {
	t := m.Target(id)
	if t == nil {
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	}
	if !t.Draining {
		return m, nil
	}
	var stay []Move
	for p, s := range m.slots {
		if at := s.Index(id); at >= 0 && !s.IncomingAt(at).IsZero() {
			stay = append(stay, Move{Pool: p.ID, Slot: s.ID, Index: at, From: id, To: id})
		}
	}
	next, err := StartMoves(m.withTarget(id, func(t *Target) { t.Draining = false }), stay)
	if err == nil {
		next.Epoch = m.Epoch + 1
	}
	return next, err
}

// RemoveTarget forgets a target that no slot names.
func RemoveTarget(m *Map, id rfs.TargetID) (*Map, error) {
	t := m.Target(id)
	if t == nil {
		return nil, fmt.Errorf("target %v: %w", id, rfs.ErrNotFound)
	}
	if n := m.Positions(id); n > 0 {
		return nil, fmt.Errorf("target %s holds shards of %d slots: drain it first and wait until it is empty: %w", t.Name, n, rfs.ErrNotEmpty)
	}
	next := m.next()
	next.Targets = slices.DeleteFunc(slices.Clone(m.Targets), func(t Target) bool { return t.ID == id })
	return next.indexed(), nil
}

// Positions returns how many slots of all pools name the target.
func (m *Map) Positions(id rfs.TargetID) (n int) {
	for _, s := range m.slots {
		if s.Names(id) {
			n++
		}
	}
	return n
}

func (m *Map) next() *Map {
	n := *m
	n.Epoch++
	return &n
}

func (m *Map) indexed() *Map {
	m.Index()
	return m
}

// withTarget returns the next map, in which change has been applied to one target.
func (m *Map) withTarget(id rfs.TargetID, change func(*Target)) *Map {
	next := m.next().cloneTargets()
	change(next.Target(id))
	return next
}

// cloneTargets returns a copy of m with its own Targets. The caller may change any field of these except the ID.
func (m *Map) cloneTargets() *Map {
	own := *m
	own.Targets = slices.Clone(m.Targets)
	return own.indexed()
}

// cloneSlots gives m copies of its pools and their slots, which may then be changed.
func (m *Map) cloneSlots() {
	m.Pools = slices.Clone(m.Pools)
	for i := range m.Pools {
		m.Pools[i].Slots = slices.Clone(m.Pools[i].Slots)
	}
}
