package dircache_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
	"rfs/transport"
)

// BenchmarkRecall makes a name in a directory that many clients have for reading.
func BenchmarkRecall(b *testing.B) {
	for _, clients := range []int{100, 1000, 10000} {
		b.Run(fmt.Sprint("clients=", clients), func(b *testing.B) {
			c := began(b, 3, func(o *replica.Options) { o.Tick, o.SessionLease = 200*time.Millisecond, 5*time.Minute })
			ctx, writer, readers := b.Context(), c.session(attr.Events{}), make([]*Client, clients)
			all := func(do func(*Client) error) {
				var g errgroup.Group
				g.SetLimit(16)
				for _, cl := range readers {
					g.Go(func() error { return do(cl) })
				}
				metatest.OK(b, g.Wait())
			}
			var shared *sharedConns
			for i := range readers {
				if i%8 == 0 {
					shared = &sharedConns{Transport: c.Transport("readers"), b: b, conns: map[transport.Addr]transport.Conn{}}
				}
				readers[i] = c.client(func(cfg *session.Config) { cfg.Transport = shared })
			}
			all(func(cl *Client) error {
				_, err := cl.OpenSession(ctx, "reader", attr.Events{})
				return err
			})
			commands := uint64(0)
			for i := 0; b.Loop(); i++ {
				b.StopTimer()
				all(func(cl *Client) error { return cl.names.BorrowNow(ctx, rfs.RootInode) })
				before := c.proposals()
				b.StartTimer()
				metatest.Must[attr.Attr](b)(writer.Mkdir(ctx, rfs.RootInode, fmt.Sprint("d", i), 0o755, 0, 0))
				commands += c.proposals() - before
			}
			b.ReportMetric(float64(commands)/float64(b.N*clients), "commands/client")
			all(func(cl *Client) error { return cl.CloseSession(ctx) })
		})
	}
}

// sharedConns gives several clients the same connections: a process has too few descriptors for 10 000.
type sharedConns struct {
	transport.Transport
	b     *testing.B
	mu    sync.Mutex
	conns map[transport.Addr]transport.Conn
}

func (s *sharedConns) Dial(ctx context.Context, to transport.Addr) (transport.Conn, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.conns[to] == nil {
		c, err := s.Transport.Dial(ctx, to)
		if err != nil {
			return nil, err
		}
		s.b.Cleanup(func() { _ = c.Close() })
		s.conns[to] = sharedConn{c}
	}
	return s.conns[to], nil
}

type sharedConn struct{ transport.Conn }

func (sharedConn) Close() error { return nil }
