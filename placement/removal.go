package placement

import (
	"fmt"
	"slices"

	"rfs"
)

// Removals is what a Map records about the removal of pools. It is zero before Version9.
//
// A pool is first closed, so that it gets no new users. It is removed once no metadata group has any old ones.
type Removals struct {
	Closed   rfs.PoolID // the pool that is closed, or 0; the first pool is never removed
	ClosedAt rfs.Epoch  // the epoch of the map that closed it

	// The rest keeps numbers from falling when a pool goes.
	Highest     rfs.PoolID // of the removed pools; new pools get higher IDs
	LastForfeit rfs.Epoch  // at least the ForfeitedAt of all their slots
	Losses      uint64     // the sum of Lost.End of all their slots
}

// IsRemoved reports whether a pool has been removed. Any other pool that m lacks is newer than m.
func (m *Map) IsRemoved(id rfs.PoolID) bool {
	return id != 0 && id <= m.Removals.Highest && m.Pool(id) == nil
}

// ClosePool closes a pool, and opens the one that was closed. With the id 0 it closes none.
func ClosePool(m *Map, id rfs.PoolID) (*Map, error) {
	switch {
	case !m.Has(withPoolRemoval):
		return nil, fmt.Errorf("removing a pool needs cluster version 9: %w", rfs.ErrUnsupported)
	case id == m.Removals.Closed:
		return m, nil
	case m.Pool(id) == nil:
		return nil, fmt.Errorf("pool %d: %w", id, rfs.ErrNotFound)
	}
	next := m.next()
	next.Removals.Closed, next.Removals.ClosedAt = id, next.Epoch
	return next.indexed(), nil
}

// RemovePool removes a pool, provided that it has been closed ever since the given epoch.
func RemovePool(m *Map, id rfs.PoolID, since rfs.Epoch) (*Map, error) {
	if id == 0 || m.Removals.Closed != id || m.Removals.ClosedAt > since {
		return nil, fmt.Errorf("another removal or a recovery came in between: try again: %w", rfs.ErrInvalid)
	}
	next := m.next()
	next.Removals = Removals{Highest: max(m.Removals.Highest, id), LastForfeit: m.LastForfeit(), Losses: m.Removals.Losses}
	for _, s := range m.Pool(id).Slots {
		next.Removals.Losses += uint64(s.Lost.End)
	}
	next.Pools = slices.DeleteFunc(slices.Clone(m.Pools), func(p Pool) bool { return p.ID == id })
	return next.indexed(), nil
}
