package mounttest

import (
	"context"
	"errors"
	"os"
	"sync/atomic"
	"testing"
	"time"

	"rfs/node"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

const expiringVar = "RFS_TEST_EXPIRING"

// Expiring is Own for a server whose sessions have short leases, and which takes the request "expire".
func Expiring(t *testing.T) *Server {
	t.Setenv(expiringVar, "1")
	return Own(t)
}

// sessionLease returns the lease of the serving process's sessions; 0 is the default.
func sessionLease() time.Duration {
	if os.Getenv(expiringVar) == "" {
		return 0
	}
	return 5 * time.Second
}

// silent is set while no client of the serving process renews its lease.
var silent atomic.Bool

type silencer struct{ transport.Transport }

func (s silencer) Dial(ctx context.Context, a transport.Addr) (transport.Conn, error) {
	c, err := s.Transport.Dial(ctx, a)
	if err != nil {
		return nil, err
	}
	return &silenced{c}, nil
}

type silenced struct{ transport.Conn }

func (c *silenced) Call(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	if op == wire.OpEvents && silent.Load() {
		return transport.Reply{}, transport.ErrBroken
	}
	return c.Conn.Call(ctx, op, hdr, src, dst)
}

// letExpire gives a connection of an Expiring server a client of the metadata service that can fall silent.
func letExpire(ctx context.Context, conn *node.Cluster) (err error) {
	if sessionLease() == 0 {
		return nil
	}
	cfg := session.Config{Transport: silencer{conn.Transport}, Arena: conn.Arena}
	for _, a := range conn.Config.Meta {
		cfg.Replicas = append(cfg.Replicas, node.ParseAddr(a))
	}
	plain := conn.Meta
	if conn.Meta, err = session.NewClient(cfg); err != nil {
		conn.Meta = plain
		return err
	}
	return plain.Close(ctx)
}

// expire keeps the clients silent until all sessions have ended.
func (c *cluster) expire(ctx context.Context) error {
	silent.Store(true)
	defer silent.Store(false)
	for ; ; time.Sleep(20 * time.Millisecond) {
		if sessions, err := c.dev.Admin().Meta.Sessions(ctx); err != nil || len(sessions) == 0 {
			return errors.Join(err, ctx.Err())
		}
	}
}
