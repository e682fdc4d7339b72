package placement

import "rfs"

// This file has what only earlier cluster versions need.

// Each comment says what holds before that version.
const (
	withPlannedMoves   = Version2 // transitions start the moves of drains and new targets themselves
	withCancelledMoves = Version2 // a position goes on moving although its member is in sync again
	withHolders        = Version9 // slots have no holders: see holders.go
	withLostTargets    = Version9 // no target can be declared lost
	withSilentDrains   = Version9 // the drain of a silent target does not mark its unsynced writes as lost
	withPoolRemoval    = Version9 // no pool can be closed
)

// spreadAtOnce is how many positions of a pool move at a time to give targets their shares.
const spreadAtOnce = 32

// Spread starts the next moves of Rebalance, which give a new target its share of each pool. It skips a pool while any
// of its members is down, being synced or moving. Call it again whenever a pool may have left that state.
//
// From Version2 on, the metadata leader plans these moves: see PlanBalance.
func Spread(m *Map) *Map {
	if m.Has(withPlannedMoves) {
		return m
	}
	var moves []Move
	for i := range m.Pools {
		if p := &m.Pools[i]; m.InSync(p) && !p.moves() {
			mvs := Rebalance(m, p.ID)
			moves = append(moves, mvs[:min(len(mvs), spreadAtOnce)]...)
		}
	}
	return m.mustStartMoves("spread", moves)
}

// Rebalance returns the moves that balance the pool. A position always moves if its target is draining or gone, or
// shares a failure domain with too many members of the slot. Beyond that, Rebalance moves only as many positions as it
// takes to bring each Up target within 2% of its share. Targets that are Down but not draining keep their positions.
// Positions that are already moving are left alone, unless their destination is Down or draining.
func Rebalance(m *Map, pool rfs.PoolID) []Move { return plan(m, pool, true) }

// startDrainMoves is the rest of StartDrain before withPlannedMoves. m is the map before the drain.
func startDrainMoves(m, next *Map, moves []Move) (*Map, error) {
	next, err := StartMoves(next, moves)
	if err == nil && next.Epoch > m.Epoch+1 { // a transition raises the epoch only once
		next.Epoch = m.Epoch + 1
	}
	return next, err
}
