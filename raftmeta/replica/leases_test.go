package replica

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
)

// A process that is killed is known to be dead long before its lease is over: its kernel closes its connections.
func TestAKilledClientEndsSoon(t *testing.T) { synctest.Test(t, testAKilledClientEndsSoon) }

func testAKilledClientEndsSoon(t *testing.T) {
	c := began(t, 1, func(o *Options) { o.SessionLease = metatest.Patience })
	hangup := attr.TrustTime(metatest.Patience)
	a := c.session(attr.Events{})
	id := a.Session()
	r := c.Replicas[c.Leader()].R
	l := &r.lead.Load().leases
	contactOf := func() contact {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.of[id].contact
	}
	c.Eventually("contact", func() bool { return !contactOf().at.IsZero() })
	x := contactOf()
	if x.isDead(x.at.Add(time.Hour), metatest.Patience) {
		t.Fatal("a session whose connections are open is taken for dead")
	}
	killed, kill := context.WithCancel(c.Ctx())
	kill()
	_ = a.Close(killed) // its connections close, and it says nothing any more
	<-x.hangup
	now := time.Now()
	if x = contactOf(); x.isDead(now, metatest.Patience) || x.isDead(now.Add(hangup), metatest.Patience) {
		t.Error("it had no time to come back")
	}
	if !x.isDead(now.Add(2*hangup), metatest.Patience) {
		t.Error("it is not dead")
	}
	if x.trusted.Before(x.at.Add(hangup)) {
		t.Errorf("heard at %v, and trusted until %v", x.at, x.trusted)
	}
}

func TestEvict(t *testing.T) { synctest.Test(t, testEvict) }

func testEvict(t *testing.T) {
	c := began(t, 1, nil)
	lost := make(chan error, 1)
	a, b := c.session(attr.Events{Lost: func(err error) { lost <- err }}), c.session(attr.Events{})
	o := metatest.Must[attr.OpenResult](t)(a.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.OK(t, a.Lock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}, true))
	id := a.Session()
	find := func() *attr.SessionInfo {
		all := metatest.Must[[]attr.SessionInfo](t)(b.Sessions(c.Ctx()))
		if i := slices.IndexFunc(all, func(s attr.SessionInfo) bool { return s.ID == id }); i >= 0 {
			return &all[i]
		}
		return nil
	}
	if s := find(); s == nil || s.Name != "test" || s.Files != 1 || s.Writing != 1 || s.Locks != 1 {
		t.Errorf("session %+v", s)
	}
	done := make(chan error, 1)
	go func() { done <- b.Evict(c.Ctx(), id) }()
	<-lost
	select {
	case err := <-done:
		t.Fatalf("evicted while the targets take its writes: %v", err)
	default:
	}
	m := metatest.Must[*placement.Map](t)(b.RefreshMap(c.Ctx()))
	for _, x := range m.Targets {
		h := metatest.Must[attr.HeartbeatReply](t)(b.Heartbeat(c.Ctx(), x.Node, []attr.TargetReport{{Target: x.ID}}, 0))
		if !slices.Contains(h.Ended, id) {
			t.Errorf("target %v is told of %v", x.ID, h.Ended)
		}
		metatest.Must[attr.HeartbeatReply](t)(b.Heartbeat(c.Ctx(), x.Node, []attr.TargetReport{{Target: x.ID}}, h.Cursor))
	}
	metatest.OK(t, <-done)
	if s := find(); s != nil {
		t.Errorf("evicted, and still there: %+v", s)
	}
	metatest.OK(t, b.Lock(c.Ctx(), o.Attr.Inode, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 9}, false))
}

func TestAFirewallEndsNoSessions(t *testing.T) {
	began, closed := time.Now(), make(chan struct{})
	close(closed)
	l := &leases{length: metatest.Patience, of: map[rfs.SessionID]*lease{}}
	for id := range rfs.SessionID(4) {
		l.of[id] = &lease{until: began.Add(metatest.Patience)}
	}
	hangUp := func(ids ...rfs.SessionID) {
		for _, id := range ids {
			l.of[id].hangup = closed
		}
	}
	over := func(after time.Duration, want int) {
		t.Helper()
		if ids := l.expired(began.Add(after)); len(ids) != want {
			t.Errorf("after %v the sessions %v end, want %d", after, ids, want)
		}
	}
	hangUp(0, 1, 2)
	over(0, 0)
	over(metatest.Patience/2, 0)
	l.of[2].hangup = nil // it is back
	over(metatest.Patience/2, 2)
	over(metatest.Patience+1, 4)
}
