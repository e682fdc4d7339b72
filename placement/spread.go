package placement

// spreadAtOnce is how many positions of a pool move at a time to give targets their shares.
const spreadAtOnce = 32

// Spread starts the next moves of Rebalance, which give a new target its share of each pool. It skips a pool while any
// of its members is down, being synced or moving. Call it again whenever a pool may have left that state.
//
// From Version2 on, the metadata leader plans these moves: see PlanBalance.
func Spread(m *Map) *Map {
	if m.Has(Version2) {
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
