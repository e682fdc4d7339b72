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
			ctx, writer, readers := b.Context(), c.session(attr.Events{}), crowd(b, c, clients, attr.Events{})
			commands := uint64(0)
			for i := 0; b.Loop(); i++ {
				b.StopTimer()
				each(b, readers, func(_ int, cl *Client) error { return cl.names.GetSharedNow(ctx, rfs.RootInode) })
				before := c.proposals()
				b.StartTimer()
				metatest.Must[attr.Attr](b)(writer.Mkdir(ctx, rfs.RootInode, fmt.Sprint("d", i), 0o755, 0, 0))
				commands += c.proposals() - before
			}
			b.ReportMetric(float64(commands)/float64(b.N*clients), "commands/client")
			each(b, readers, func(_ int, cl *Client) error { return cl.CloseSession(ctx) })
		})
	}
}

// BenchmarkOneFile has 10 000 clients open one file, ask for a segment each, and close it. It reports the time of a
// call for the first and the last thousand.
func BenchmarkOneFile(b *testing.B) {
	const clients, part, segment = 10_000, 1000, 1 << 30
	c := began(b, 1, func(o *replica.Options) { o.Tick, o.SessionLease = 200*time.Millisecond, 5*time.Minute })
	ctx, all := b.Context(), crowd(b, c, clients, attr.Events{RangesWanted: func(rfs.InodeID, uint64) bool { return false }})
	for n := 0; b.Loop(); n++ {
		ino := metatest.Must[attr.OpenResult](b)(all[0].Create(ctx, rfs.RootInode, fmt.Sprint("f", n), attr.CreateSpec{Mode: 0o666, Open: attr.OpenRead})).Attr.Inode
		phase := func(name string, do func(i int, cl *Client) error) {
			for from := 0; from < clients; from += part {
				start := time.Now()
				each(b, all[from:from+part], func(i int, cl *Client) error { return do(from+i, cl) })
				if which, ok := map[int]string{0: "first", clients - part: "last"}[from]; ok {
					b.ReportMetric(float64(time.Since(start).Microseconds())/part, "us/"+which+"-"+name)
				}
			}
		}
		phase("open", func(_ int, cl *Client) error {
			_, err := cl.Open(ctx, ino, attr.OpenWrite)
			return err
		})
		phase("range", func(i int, cl *Client) error {
			_, _, err := cl.UseRange(ctx, ino, attr.RangeUse{Range: attr.Range{From: int64(i) * segment, To: int64(i+1) * segment}, Write: true})
			return err
		})
		phase("close", func(_ int, cl *Client) error {
			_, err := cl.CloseFile(ctx, ino, attr.OpenWrite, attr.CommitSpec{})
			return err
		})
	}
	each(b, all, func(_ int, cl *Client) error { return cl.CloseSession(ctx) })
}

// crowd returns n clients with sessions.
func crowd(b *testing.B, c *cluster, n int, ev attr.Events) []*Client {
	all := make([]*Client, n)
	var shared *sharedConns
	for i := range all {
		if i%8 == 0 {
			shared = &sharedConns{Transport: c.Transport("crowd"), b: b, conns: map[transport.Addr]transport.Conn{}}
		}
		all[i] = c.client(func(cfg *session.Config) { cfg.Transport = shared })
	}
	each(b, all, func(_ int, cl *Client) error {
		_, err := cl.OpenSession(b.Context(), "crowd", ev)
		return err
	})
	return all
}

// each calls do for all clients, 16 at a time.
func each(b *testing.B, all []*Client, do func(int, *Client) error) {
	var g errgroup.Group
	g.SetLimit(16)
	for i, cl := range all {
		g.Go(func() error { return do(i, cl) })
	}
	metatest.OK(b, g.Wait())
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
