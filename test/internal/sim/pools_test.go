package sim

import (
	"errors"
	"testing"
	"time"

	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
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

// usePool makes a second pool, and gives it to the story's directory.
func (s *story) usePool(a actor) {
	id, err := s.c.admin.CreatePool(s.ctx, attr.PoolSpec{Name: "second", Scheme: usualScheme, Slots: 32, Unit: cell})
	s.must(err)
	time.Sleep(targetLease)
	s.must(a.m.meta.(*session.Client).SetPool(s.ctx, s.dir, id))
}

// leavePool removes a file, which was the last user of the second pool.
func (s *story) leavePool(a actor, name string) {
	_, err := a.Unlink(s.ctx, s.dir, name)
	s.must(errors.Join(err, a.m.meta.(*session.Client).SetPool(s.ctx, s.dir, 0)))
	time.Sleep(time.Second)
}

func TestAPoolIsRemovedWhileItsSlotsSync(t *testing.T) {
	tellSeed(t, 1, placement.Newest, func(s *story) {
		a, d := s.actor("a"), s.c.stores[0]
		a.put("kept", letters(stripeSize))
		a.sync("kept")
		s.usePool(a)
		a.put("f", letters(stripeSize))
		s.c.crash(d, s.c.rand(1))
		time.Sleep(2 * targetLease)
		s.leavePool(a, "f")
		s.c.startStore(s.ctx, d)
		s.must(s.c.admin.RemovePool(s.ctx, "second"))
		s.must(s.c.heal(s.ctx))
		s.must(s.c.deleted(s.ctx))
		s.actor("b").expect("kept", letters(stripeSize))
	})
}
