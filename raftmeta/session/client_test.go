package session

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/internal/base/pause"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// slow is a leader that answers a question for events when its time is over, and some more.
type slow struct{ transport.Transport }

func (s slow) Dial(context.Context, transport.Addr) (transport.Conn, error) { return slowConn{}, nil }

type slowConn struct{ transport.Conn }

func (slowConn) Done() <-chan struct{} { return nil }
func (slowConn) Close() error          { return nil }

func (slowConn) Call(ctx context.Context, _ wire.Op, hdr []byte, _, _ transport.Buf) (r transport.Reply, err error) {
	m := new(metapb.EventsRequest)
	if err := proto.Unmarshal(hdr, m); err != nil {
		return r, err
	}
	pause.For(ctx, time.Duration(m.GetWait())+200*time.Millisecond)
	r.Header, err = proto.Marshal(&metapb.Response{Lease: int64(30 * time.Second)})
	return r, errors.Join(err, ctx.Err())
}

// The client may use its caches without a gap while the leader answers.
func TestTheLeaseHasNoGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, err := NewClient(Config{Replicas: []transport.Addr{{Address: "a"}}, Transport: slow{}, Arena: struct{ metapb.Arena }{}})
		if err != nil {
			t.Fatal(err)
		}
		s := &session{id: 1}
		c.service.BeginLease(s.id, s.renewed(time.Now(), &metapb.Response{Lease: int64(30 * time.Second)}))
		s.ctx, s.stop = context.WithCancelCause(t.Context())
		var polls sync.WaitGroup
		polls.Go(func() { c.poll(s) })
		for range 1000 {
			pause.For(s.ctx, 50*time.Millisecond)
			if time.Now().After(c.LeaseUntil()) {
				t.Error("the lease is over, and the leader answers")
				break
			}
		}
		s.stop(nil)
		polls.Wait()
		if err := c.Close(t.Context()); err != nil {
			t.Error(err)
		}
	})
}
