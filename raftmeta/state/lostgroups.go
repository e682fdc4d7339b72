package state

import (
	"maps"
	"slices"

	"rfs"
	"rfs/raftmeta/internal/grouppb"
)

// forgetGroup drops what waits for a group that has been removed: the room that its branches hold, and the ghosts of
// the stubs whose tops were in its trash. The stubs that have names stay until a check of the whole state removes them.
func (s *Machine) forgetGroup(t *Tx, group uint32) {
	s.accounts.dropLoansOf(t, group, nil)
	stubs, err := t.keptStubs()
	t.fail(err)
	for _, top := range stubs[group] {
		s.borders.notice(t, 0, &grouppb.Notice{Top: uint64(top), Freed: true})
	}
}

// keptStubs returns the stubs whose tops are in a trash, by the groups of these.
func (r reader) keptStubs() (map[uint32][]rfs.InodeID, error) {
	all := map[uint32][]rfs.InodeID{}
	err := r.scan(keyOf(r.half, kStub), nil, func(k, v []byte) (bool, error) {
		x := new(grouppb.Stub)
		if err := decodeMessage(v, x); err != nil || x.GetReturnsAs() == 0 || x.GetFreed() {
			return true, err
		}
		n, err := r.anyNode(inoAt(k))
		if n != nil {
			all[n.group()] = append(all[n.group()], n.Inode)
		}
		return true, err
	})
	return all, err
}

// Awaited returns the groups for which forgetGroup would drop something.
func (s groupView) Awaited() ([]uint32, error) {
	v := s.View()
	defer v.Close()
	stubs, err := v.keptStubs()
	groups := slices.Collect(maps.Keys(stubs))
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, loans := range s.accounts.loans.of {
		groups = slices.AppendSeq(groups, maps.Keys(loans))
	}
	slices.Sort(groups)
	return slices.Compact(groups), err
}
