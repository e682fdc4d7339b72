package placement

import "slices"

// RevokeKeys adds names to Map.RevokedKeys.
func RevokeKeys(m *Map, names []string) *Map {
	all := slices.Concat(m.RevokedKeys, names)
	slices.Sort(all)
	if all = slices.Compact(all); len(all) == len(m.RevokedKeys) {
		return m
	}
	next := m.next()
	next.RevokedKeys = all
	return next
}

// Revokes reports whether the node keys of this name are revoked.
func (m *Map) Revokes(name string) bool {
	_, found := slices.BinarySearch(m.RevokedKeys, name)
	return found
}
