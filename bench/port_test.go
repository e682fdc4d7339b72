package bench

import (
	"context"
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"rfs/cgo/dpdk"
	"rfs/internal/base/carrier"
	"rfs/internal/config"
	"rfs/internal/host/hosttest"
)

// TestPortDiesAndReturns takes down the port of DPDK of a client in mode "auto", and up again. Its calls go on over
// TCP, and then over the port again. The server has ordinary sockets, and speaks RoCE over them.
func TestPortDiesAndReturns(t *testing.T) {
	if !dpdk.Built || hosttest.Admin() != nil {
		t.Skip("takes DPDK, and root for a network of its own")
	}
	const inside = "RFS_TEST_NETWORK"
	if os.Getenv(inside) == "" {
		cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestPortDiesAndReturns$", "-test.v")
		cmd.Env = append(os.Environ(), inside+"=1")
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
		return
	}
	ip := func(args ...string) {
		t.Helper()
		if out, err := exec.CommandContext(t.Context(), "ip", args...).CombinedOutput(); err != nil {
			t.Fatalf("ip %v: %v\n%s", args, err, out)
		}
	}
	ip("link", "set", "lo", "up")
	ip("tuntap", "add", "dev", "kernel0", "mode", "tap", "multi_queue")
	ip("addr", "add", "10.9.0.1/24", "dev", "kernel0")
	ip("link", "set", "kernel0", "mtu", "9000", "up")

	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	o := TransportOptions{Transports: []string{config.ModeRoCE}, Identity: config.NewIdentity(), Sizes: []int{64 << 10}, Depths: []int{1}, Conns: 1}
	serving, stop := context.WithCancel(ctx)
	addr, served := make(chan string, 1), make(chan error, 1)
	go func() { served <- o.Serve(serving, "10.9.0.1:0", func(a string) { addr <- a }) }()
	select {
	case o.Connect = <-addr:
	case err := <-served:
		t.Fatal(err)
	}
	o.DPDK = &config.DPDK{Devices: []string{"net_tap0,iface=kernel0"}, Address: []string{"10.9.0.2/24"}, MTU: 9000,
		Memory: config.Size{Bytes: 64 << 20}, NoHuge: true}
	c, err := o.dial(ctx, config.ModeAuto)
	if err != nil {
		t.Fatal(err)
	}
	// callUntil makes calls, which must all succeed, until the carrier is RDMA or is not.
	callUntil := func(rdma bool) {
		t.Helper()
		start, n := time.Now(), 1
		for ; (carrier.Of(c.conns[0]) == "rdma") != rdma; n++ {
			if err := c.check(ctx, 64<<10); err != nil {
				t.Fatalf("RDMA %v: call %d: %v", rdma, n, err)
			}
		}
		if err := c.check(ctx, 64<<10); err != nil {
			t.Fatalf("RDMA %v: %v", rdma, err)
		}
		t.Logf("RDMA is %v after %d calls and %v", rdma, n, time.Since(start))
	}
	callUntil(true)
	if m, err := c.measure(ctx, load{Write, 64 << 10, 1, 10 * time.Millisecond}); err != nil || m.Copied > m.bytes()/2 {
		t.Errorf("the port does not send payload from its place: %+v, %v", m, err)
	}
	for range 2 {
		ip("link", "set", "kernel0", "down")
		callUntil(false)
		ip("link", "set", "kernel0", "up")
		callUntil(true)
	}
	if err := c.close(); err != nil {
		t.Error(err)
	}
	stop()
	if err := <-served; err != nil {
		t.Error(err)
	}
}
