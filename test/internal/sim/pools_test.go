package sim

import (
	"testing"

	"rfs/raftmeta/attr"
)

// A new metadata group learns of all pools with one map.
func TestAGroupJoinsAClusterWithTwoPools(t *testing.T) {
	tell(t, func(s *story) {
		_, err := s.c.admin.CreatePool(s.ctx, attr.PoolSpec{Name: "second", Scheme: usualScheme, Slots: slots})
		s.must(err)
		_, err = s.c.admin.AddGroup(s.ctx, s.c.metaAddrs()...)
		s.must(err)
	})
}
