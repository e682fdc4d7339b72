package connect

import (
	"context"
	"log/slog"
	"net"
	"strings"
	"testing"

	"rfs/internal/config"
	"rfs/internal/observe/metrics"
	"rfs/transport"
	"rfs/transport/wire"
	"rfs/verbs/roce/rocetest"
)

// TestRoCEMetrics connects a process with itself by RoCE in software, and reads the packets from its metrics.
func TestRoCEMetrics(t *testing.T) {
	addr := rocetest.Loopback(5).String()
	cfg := config.DefaultClient().Transport
	cfg.Mode, cfg.Devices, cfg.Streams = config.ModeRoCE, []string{addr}, 1
	n, err := OpenNetwork(cfg, config.NewIdentity(), "n1", slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := n.Close(); err != nil {
			t.Error(err)
		}
	}()
	l, err := net.Listen("tcp", addr+":0")
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	served := make(chan error, 1)
	go func() {
		served <- n.Transport.Serve(ctx, l, transport.HandlerFunc(func(_ context.Context, r transport.Request) { _ = r.Reply(wire.StatusOK, nil, nil, 0) }))
	}()
	defer func() {
		cancel()
		if err := <-served; err != nil {
			t.Error(err)
		}
	}()
	c, err := n.Transport.Dial(ctx, transport.Addr{Network: "tcp", Address: l.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	if _, err := c.Call(ctx, wire.OpTest, nil, nil, nil); err != nil {
		t.Fatal(err)
	}
	all, err := metrics.Registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]float64{}
	for _, f := range all {
		for _, m := range f.GetMetric() {
			if strings.HasPrefix(f.GetName(), "rfs_roce_") {
				name := f.GetName()
				for _, l := range m.GetLabel() { // device, event, node
					name += " " + l.GetValue()
				}
				found[name] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	if found["rfs_roce_packets_total "+addr+" sent n1"] == 0 || found["rfs_roce_packets_total "+addr+" received n1"] == 0 || found["rfs_roce_window_bytes "+addr+" n1"] == 0 {
		t.Errorf("after a call: %v", found)
	}
}
