package rdma

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"rfs/transport/tcp"
	"rfs/verbs"
	"rfs/verbs/discover"
	"rfs/verbs/sim"
)

// recorder is a provider that notes how queue pairs are connected.
type recorder struct {
	verbs.Provider
	mu    sync.Mutex
	attrs []verbs.QPAttr
	ece   []verbs.ECE // that queue pairs were told, in order

	ackDelay int // of the devices
}

type (
	recordedDevice struct {
		verbs.DeviceProvider
		r *recorder
	}
	recordedPD struct {
		verbs.PDProvider
		r *recorder
	}
	recordedQP struct {
		verbs.QPProvider
		r    *recorder
		told *verbs.ECE
	}
)

func (r *recorder) Open(name string) (verbs.DeviceProvider, error) {
	d, err := r.Provider.Open(name)
	return recordedDevice{d, r}, err
}

func (d recordedDevice) QueryDevice() (verbs.DeviceAttr, error) {
	a, err := d.DeviceProvider.QueryDevice()
	a.AckDelay = d.r.ackDelay
	return a, err
}

func (d recordedDevice) AllocPD() (verbs.PDProvider, error) {
	p, err := d.DeviceProvider.AllocPD()
	return recordedPD{p, d.r}, err
}

func (p recordedPD) CreateQP(send, recv verbs.CQProvider, c *verbs.QPCap) (verbs.QPProvider, error) {
	q, err := p.PDProvider.CreateQP(send, recv, c)
	if err != nil {
		return nil, err
	}
	return recordedQP{q, p.r, new(verbs.ECE)}, nil
}

func (q recordedQP) Modify(a *verbs.QPAttr, mask uint32) error {
	q.r.mu.Lock()
	q.r.attrs = append(q.r.attrs, *a)
	q.r.mu.Unlock()
	return q.QPProvider.Modify(a, mask)
}

// A queue pair offers the enhancements 7, and accepts 3 of them.
func (q recordedQP) QueryECE() (verbs.ECE, error) {
	q.r.mu.Lock()
	defer q.r.mu.Unlock()
	if q.told.Vendor != 0 {
		return verbs.ECE{Vendor: 1, Options: q.told.Options & 3}, nil
	}
	return verbs.ECE{Vendor: 1, Options: 7}, nil
}

func (q recordedQP) SetECE(e verbs.ECE) error {
	q.r.mu.Lock()
	defer q.r.mu.Unlock()
	*q.told = e
	q.r.ece = append(q.r.ece, e)
	return nil
}

func TestEnhancementsAreExchanged(t *testing.T) {
	w, _ := simWorld(t)
	r := &recorder{Provider: w.p}
	w.p = r
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { c.Streams = 1 })
	w.checkEcho(t, c, 100, 1)
	r.mu.Lock()
	defer r.mu.Unlock()
	if want := []verbs.ECE{{Vendor: 1, Options: 7}, {Vendor: 1, Options: 3}}; !slices.Equal(r.ece, want) {
		t.Errorf("the server was told what the client offers, and the client what the server accepted: %v, want %v", r.ece, want)
	}
}

func TestOtherSubnet(t *testing.T) {
	gid := func(s string) verbs.GID { return verbs.GIDOf(netip.MustParseAddr(s)) }
	if !otherSubnet(gid("fe80::1"), gid("fec0:1::1")) || otherSubnet(gid("fe80::1"), gid("fe80::2")) || otherSubnet(gid("fe80::1"), verbs.GID{}) {
		t.Error("the first half of a GID names the subnet")
	}
}

func TestSettingsReachTheDevice(t *testing.T) {
	w, _ := simWorld(t)
	r := &recorder{Provider: w.p}
	w.p, w.timers = r, verbs.Timers{Timeout: verbs.TimeoutCode(time.Second), RetryCount: 7, MinRNRTimer: 12, RNRRetry: 3}
	f := w.fabric(t, func(c *Config) {
		c.Settings = func(device string) Settings {
			if device != "sim0" {
				t.Errorf("settings of %q", device)
			}
			return Settings{TrafficClass: 106, ServiceLevel: 3, GIDIndex: 0}
		}
	})
	l, addr := w.listen(t)
	tr := mustNew(t, w.config(f))
	serve(t, tr, l, w.echo)
	w.checkEcho(t, dial(t, tr, addr), 100, 1)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(r.attrs, func(a verbs.QPAttr) bool { return a.TrafficClass == 106 && a.SL == 3 && a.SGIDIndex == 0 }) ||
		!slices.ContainsFunc(r.attrs, func(a verbs.QPAttr) bool { return a.Timeout == 18 }) {
		t.Errorf("%+v", r.attrs)
	}
}

// TestLittleInline has an adapter with space for 101 bytes in a request, as irdma has.
func TestLittleInline(t *testing.T) {
	w, _ := simWorld(t, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr("127.0.0.1")}, MaxInline: 101})
	c, _ := w.pair(t, w.echo)
	w.checkEcho(t, c, 200, 1)
}

func TestNamedDeviceHasTheRightAddress(t *testing.T) {
	ip := netip.MustParseAddr
	gid := func(addr, netdev string) discover.GID {
		return discover.GID{Type: verbs.GIDRoCEv2, Addr: ip(addr), Netdev: netdev}
	}
	port := discover.Port{Device: "mlx5_0", GIDs: []discover.GID{gid("fe80::1", "eth0"), gid("10.7.0.1", "eth0.7"), gid("10.0.0.1", "eth0"), gid("10.1.0.1", "eth0.1")}}
	for _, x := range []struct{ name, source, near, want string }{
		{"of the connection", "10.1.0.1", "10.0.0.1", "10.1.0.1"},
		{"in the peer's network", "192.168.0.1", "10.0.0.1", "10.0.0.1"},
		{"any", "192.168.0.1", "172.16.0.1", "10.7.0.1"},
	} {
		r := railRoute(discover.Route{Peer: ip("10.0.0.2"), Source: ip(x.source), Netdev: "eno1"}, []discover.Port{port}, []netip.Addr{ip(x.near)})
		if r.Source != ip(x.want) {
			t.Errorf("%s: %v, want %s", x.name, r.Source, x.want)
		}
	}
	if r := railRoute(discover.Route{Peer: ip("10.0.0.2"), Netdev: "eno1"}, []discover.Port{{Device: "mlx5_0"}}, nil); r.Netdev != "" {
		t.Errorf("an InfiniBand port without an interface is reached by %s", r.Netdev)
	}
}

// TestEveryRailCarriesPayload has the eight adapters of a GPU node.
func TestEveryRailCarriesPayload(t *testing.T) {
	var devices []sim.Config
	for i := range 8 {
		devices = append(devices, sim.Config{Addrs: []netip.Addr{netip.AddrFrom4([4]byte{10, 0, byte(i), 1})}})
	}
	w, net := simWorld(t, devices...)
	for i := range devices {
		w.devices = append(w.devices, fmt.Sprintf("sim%d", i))
	}
	var mu sync.Mutex
	used := map[string]bool{}
	net.Fault(func(a sim.Attempt) (v sim.Verdict) {
		if a.Opcode == verbs.OpWrite {
			mu.Lock()
			defer mu.Unlock()
			used[a.Device] = true
		}
		return v
	})
	c, server := w.pair(t, w.echo)
	w.spread(t, c, server, 16)
	stop := w.echoing(t, c, 32, 20_000)
	defer stop()
	until(t, "all rails carry payload", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(used) == len(devices)
	})
}

// TestSlowPeer has a peer whose device may take a second to acknowledge.
func TestSlowPeer(t *testing.T) {
	w, _ := simWorld(t)
	r := &recorder{Provider: w.p, ackDelay: 18}
	w.p, w.timers = r, verbs.Timers{Timeout: 14, RetryCount: 7, MinRNRTimer: 12, RNRRetry: 3}
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { c.Streams = 1 })
	w.checkEcho(t, c, 100, 1)
	r.mu.Lock()
	defer r.mu.Unlock()
	if !slices.ContainsFunc(r.attrs, func(a verbs.QPAttr) bool { return a.Timeout == 20 }) {
		t.Errorf("queue pairs do not wait four times as long as the peer may take: %+v", r.attrs)
	}
}
