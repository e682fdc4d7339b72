package remote

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// silence is a network on which nobody answers.
type silence struct {
	transport.Transport
	asked map[transport.Addr]bool
}

func (s silence) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	s.asked[a] = true
	<-ctx.Done()
	return nil, ctx.Err()
}

// A daemon whose heartbeat waits for one dead replica after the other loses its lease while a leader is there.
func TestADeadlineIsEnoughForAllReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := silence{asked: map[transport.Addr]bool{}}
		c := New(Config{Replicas: []transport.Addr{{Address: "a"}, {Address: "b"}, {Address: "c"}}, Transport: net, Arena: struct{ metapb.Arena }{}})
		defer c.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.RefreshMap(ctx); !errors.Is(err, rfs.ErrUnavailable) || len(net.asked) != 3 {
			t.Errorf("%v, asked: %v", err, net.asked)
		}
	})
}

// gone is a network on which the first replica has hung up, and the second one leads.
type gone struct{ transport.Transport }

func (gone) Dial(_ context.Context, a transport.Addr) (transport.Conn, error) {
	return goneConn{addr: a.Address}, nil
}

type goneConn struct {
	transport.Conn
	addr string
}

func (goneConn) Done() <-chan struct{} { return nil }
func (goneConn) Close() error          { return nil }

func (c goneConn) Carrier() string { return map[string]string{"leader": "tcp"}[c.addr] }

func (c goneConn) Call(ctx context.Context, _ wire.Op, _ []byte, _, _ transport.Buf) (r transport.Reply, err error) {
	if c.addr != "leader" {
		<-ctx.Done() // the connection waits for the replica to come back
		return r, ctx.Err()
	}
	r.Header, err = proto.Marshal(&metapb.Response{Statfs: &metapb.Statfs{}})
	return r, err
}

// Once the client knows that the leader's process has ended, no request waits for it.
func TestALeaderHangsUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{Replicas: []transport.Addr{{Address: "dead"}, {Address: "leader"}}, Transport: gone{}, Arena: struct{ metapb.Arena }{}})
		defer c.Close()
		for i, most := range []time.Duration{FirstAttempt, 0} {
			c.lead = 0
			began := time.Now()
			if _, err := c.Query(t.Context(), &metapb.Query{Op: &metapb.Query_Statfs{Statfs: &metapb.StatfsQuery{}}}, 0); err != nil || time.Since(began) > most {
				t.Errorf("request %d: %v after %v", i, err, time.Since(began))
			}
		}
	})
}

// A poll that is answered late neither brings its session back nor touches the next one.
func TestALeaseBelongsToOneSession(t *testing.T) {
	s, early, late := New(Config{}), time.Unix(100, 0), time.Unix(200, 0)
	defer s.Close()
	want := func(id rfs.SessionID, until time.Time) {
		t.Helper()
		if s.Session() != id || !s.LeaseUntil().Equal(until) {
			t.Fatalf("session %d until %v, want %d until %v", s.Session(), s.LeaseUntil(), id, until)
		}
	}
	s.BeginLease(1, early)
	s.RenewLease(1, late)
	want(1, late)
	s.EndLease(1)
	s.RenewLease(1, late)
	want(0, time.Time{})
	s.BeginLease(2, early)
	s.RenewLease(1, late)
	s.EndLease(1)
	want(2, early)
}

func TestEachChangeOfALeaseIsAnnounced(t *testing.T) {
	s, until := New(Config{}), time.Unix(100, 0)
	defer s.Close()
	s.BeginLease(1, until)
	for i, change := range []func(){func() { s.RenewLease(1, until) }, func() { s.BeginLease(2, until) }, func() { s.EndLease(2) }} {
		changed := s.LeaseChanged()
		change()
		select {
		case <-changed:
		default:
			t.Errorf("change %d was not announced", i)
		}
	}
}
