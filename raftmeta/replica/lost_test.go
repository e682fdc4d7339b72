package replica

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// progress is how the leader sees a replica.
func (c *cluster) progress(cl *session.Client, id uint64) attr.Progress {
	for _, p := range metatest.Must[attr.ReplicaStatus](c.T)(cl.LeaderStatus(c.Ctx())).Progress {
		if p.ID == id {
			return p
		}
	}
	return attr.Progress{}
}

// away waits until the leader does not count on a replica that was stopped.
func (c *cluster) away(id uint64) {
	c.Eventually("leader that waits for it no more", func() bool { return !c.Replicas[c.Leader()].R.group.Peer(id).Answers })
}

// A replica that was away comes back by a snapshot, although more entries than the log usually keeps are added while
// the snapshot travels.
func TestTheLogWaitsForASnapshot(t *testing.T) { synctest.Test(t, testTheLogWaitsForASnapshot) }

func testTheLogWaitsForASnapshot(t *testing.T) {
	var mu sync.Mutex // guards busy and n
	var busy func()
	c := began(t, 3, func(o *Options) {
		o.LogEntries = 20
		o.Transport = metatest.Tap(o.Transport, func(_ transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				if op == wire.OpSnapshot {
					mu.Lock()
					if busy != nil {
						busy()
					}
					mu.Unlock()
				}
				return call(ctx, op, hdr, src, dst)
			}
		})
	})
	c.sync = true
	cl := c.session(attr.Events{})
	away := (c.Leader() + 1) % 3
	id := c.Replicas[away].R.ID()
	c.Stop(away)
	c.away(id)
	for i := range 60 {
		c.mkdir(cl, fmt.Sprint("d", i))
	}
	n := 0
	mu.Lock()
	busy = func() {
		for range 60 {
			n++
			c.mkdir(cl, fmt.Sprint("busy", n))
		}
	}
	mu.Unlock()
	c.Start(away, false)
	c.level(away)
	c.same(away, c.Leader())
	mu.Lock()
	defer mu.Unlock()
	busy = nil
	if n == 0 {
		t.Error("it got no snapshot")
	}
	if s := c.Replicas[c.Leader()].R.Stats(); s.LogLast-s.LogFirst > 80 {
		t.Errorf("the log has entries %d to %d, though nobody needs them", s.LogFirst, s.LogLast)
	}
}

// A replica that has lost its store does not vote again under its old number. It says so, and comes back by being
// removed and added.
func TestALostStore(t *testing.T) { synctest.Test(t, testALostStore) }

func testALostStore(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.session(attr.Events{})
	c.mkdir(cl, "before")
	lost := (c.Leader() + 1) % 3
	s := c.Replicas[lost]
	id := s.R.ID()
	for _, join := range []bool{true, false} {
		c.Stop(lost)
		s.FS = vfs.NewMem()
		c.Start(lost, join)
		c.Eventually("replica that knows what it lost", func() bool { return len(s.R.problems()) > 0 })
		if s.R.ID() != 0 || !strings.Contains(s.R.problems()[0], fmt.Sprintf("`rfs meta remove %d`", id)) {
			t.Fatalf("it is replica %d, and says %q", s.R.ID(), s.R.problems())
		}
		c.Eventually("leader that knows it", func() bool {
			l := c.Leader()
			return l >= 0 && strings.Contains(c.Replicas[l].R.group.Peer(id).Refusal, "has lost its store")
		})
	}
	if _, err := cl.AddMember(c.Ctx(), s.Addr); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "has lost its store") {
		t.Errorf("added without being removed: %v", err)
	}
	metatest.OK(t, cl.RemoveMember(c.Ctx(), id))
	if again := metatest.Must[uint64](t)(cl.AddMember(c.Ctx(), s.Addr)); again != 4 {
		t.Errorf("it is replica %d now", again)
	}
	c.level(lost)
	c.same(lost, c.Leader())
	if w := s.R.problems(); len(w) > 0 {
		t.Errorf("it still says %q", w)
	}
}

// An old copy of a store is not taken for the store, and is replaced.
func TestAnOldStore(t *testing.T) { synctest.Test(t, testAnOldStore) }

func testAnOldStore(t *testing.T) {
	c := began(t, 3, nil)
	c.sync = true
	cl := c.session(attr.Events{})
	old := (c.Leader() + 1) % 3
	s := c.Replicas[old]
	c.Stop(old)
	copied := vfs.NewMem()
	metatest.Must[bool](t)(vfs.Clone(s.FS, copied, "store", "store"))
	c.Start(old, false)
	c.mkdir(cl, "after")
	c.level(old)
	c.Eventually("leader that knows", func() bool { return c.progress(cl, s.R.ID()).Match >= s.R.Stats().LogLast })
	c.Stop(old)
	s.FS = copied
	c.Start(old, false)
	c.Eventually("replica that stops", func() bool { return s.R.Err() != nil })
	if w := strings.Join(s.R.problems(), "; "); !strings.Contains(w, "has an old store") {
		t.Errorf("it says %q", w)
	}
	c.mkdir(cl, "without")
	if err := s.Stop(); err == nil || !strings.Contains(err.Error(), "has an old store") {
		t.Errorf("closed with %v", err)
	}
	c.Start(old, false)
	c.level(old)
	c.same(old, c.Leader())
}

// darkness is a network on which hosts without power are silent.
type darkness struct {
	transport.Transport
	dark *sync.Map // by address
}

func (d darkness) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	if _, dark := d.dark.Load(a.Address); dark {
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return d.Transport.Dial(ctx, a)
}

// Two of five members have no power, and are removed one after the other.
func TestSilentMembersAreRemoved(t *testing.T) { synctest.Test(t, testSilentMembersAreRemoved) }

func testSilentMembersAreRemoved(t *testing.T) {
	var dark sync.Map
	c := began(t, 5, func(o *Options) { o.Transport = darkness{o.Transport, &dark} })
	cl := c.client()
	l := c.Leader()
	var ids []uint64
	for i := range 2 {
		s := c.Replicas[(l+1+i)%5]
		ids = append(ids, s.R.ID())
		dark.Store(s.Addr.Address, nil)
		c.Stop((l + 1 + i) % 5)
	}
	for _, id := range ids {
		metatest.OK(t, cl.RemoveMember(c.Ctx(), id))
	}
}

// A member is removed only if those that are left can go on.
func TestTheMajorityStays(t *testing.T) { synctest.Test(t, testTheMajorityStays) }

func testTheMajorityStays(t *testing.T) {
	c := began(t, 3, nil)
	cl := c.client()
	l := c.Leader()
	dead, alive := (l+1)%3, (l+2)%3
	id := func(i int) uint64 { return c.Replicas[i].R.ID() }
	deadID, aliveID := id(dead), id(alive)
	c.Stop(dead)
	if err := cl.RemoveMember(c.Ctx(), aliveID); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), c.Replicas[dead].Addr.Address) {
		t.Errorf("removed one of two: %v", err)
	}
	metatest.OK(t, cl.RemoveMember(c.Ctx(), deadID))
	if _, err := cl.AddMember(c.Ctx(), c.Addr("nobody")); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "start rfsd there") {
		t.Errorf("added nobody: %v", err)
	}
	c.Start(dead, false)
	if _, err := cl.AddMember(c.Ctx(), c.Replicas[dead].Addr); !errors.Is(err, rfs.ErrInvalid) || !strings.Contains(err.Error(), "empty its meta.dir") {
		t.Errorf("added with the store of a member that was removed: %v", err)
	}
}
