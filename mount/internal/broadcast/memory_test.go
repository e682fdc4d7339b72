package broadcast

import (
	"bytes"
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"

	"rfs/internal/base/carrier"
	"rfs/internal/config"
	"rfs/node"
	"rfs/transport"
	"rfs/transport/wire"
	"rfs/verbs/roce/rocetest"
)

// The queue pairs of a broadcast have keys to its user's memory, and to no other. That memory goes with the last
// member.
func TestPeersReachOnlyTheMemoryOfTheirUser(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ip := rocetest.Loopback(6).String()
	cfg := config.DefaultClient().Transport
	cfg.Mode, cfg.Devices = config.ModeRoCE, []string{ip}
	mount, err := node.OpenNetwork(cfg, config.NewIdentity(), "n1", slog.New(slog.DiscardHandler))
	check(err)
	s := New(nil, nil, nil, mount)
	mine, tr, err := s.join(1, "a")
	check(err)
	theirs, _, err := s.join(2, "b")
	check(err)
	if again, _, err := s.join(1, "c"); again != mine {
		t.Fatalf("the second broadcast of a user has other memory: %v", err)
	}
	s.leave(1)

	const size = 16 << 10
	payload, err := mine.out.Get(t.Context(), size)
	check(err)
	copy(payload.Bytes(), bytes.Repeat([]byte{1}, size))
	l, err := net.Listen("tcp", ip+":0")
	check(err)
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	served := make(chan error, 1)
	go func() {
		served <- tr.Serve(ctx, l, transport.HandlerFunc(func(_ context.Context, r transport.Request) {
			_ = r.Reply(wire.StatusOK, nil, payload, size)
		}))
	}()
	c, err := tr.Dial(ctx, transport.Addr{Network: "tcp", Address: l.Addr().String()})
	check(err)
	for owner, mem := range map[string]transport.Allocator{"the user": mine.in, "another user": theirs.in, "the mount": mount.Arena} {
		buf, err := mem.Get(ctx, size)
		check(err)
		_, err = c.Call(ctx, wire.OpSwarm, nil, nil, buf)
		reached, refused := bytes.Equal(buf.Bytes(), payload.Bytes()), err != nil && strings.Contains(err.Error(), "arena")
		if reached != (owner == "the user") || reached == refused {
			t.Errorf("memory of %s, by %s: reached %v: %v", owner, carrier.Of(c), reached, err)
		}
		buf.Release()
	}
	check(c.Close())
	stop()
	check(<-served)
	payload.Release()

	_, mem, err := mine.Private("a")
	check(err)
	s.leave(1)
	s.leave(2)
	if s.Close(); mem.Stats().Mapped > 0 {
		t.Errorf("after the last broadcast: %+v", mem.Stats())
	}
	check(mount.Close())
}
