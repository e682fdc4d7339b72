package rdma

import (
	"net"
	"net/netip"
	"sync/atomic"
	"testing"

	"rfs/transport/tcp"
	"rfs/verbs"
	"rfs/verbs/sim"
)

// twoPorts is a Fabric on a host whose kernel reports a second port.
type twoPorts struct {
	*Fabric
	second netip.Addr
}

func (f twoPorts) FindRails(_, _ net.Addr) []netip.Prefix {
	return []netip.Prefix{netip.MustParsePrefix("127.0.0.1/8"), netip.PrefixFrom(f.second, 24)}
}

// The second network loses all packets at first. Its link follows the route meanwhile, and no call fails.
func TestFoundRail(t *testing.T) {
	var devices []sim.Config
	for _, a := range []string{"127.0.0.1", "198.51.100.2", "198.51.100.1"} {
		devices = append(devices, sim.Config{Addrs: []netip.Addr{netip.MustParseAddr(a)}})
	}
	w, network := simWorld(t, devices...)
	var works, carried atomic.Bool
	var routed atomic.Uint64 // a bit for each queue pair that has carried payload on the route
	network.Fault(func(a sim.Attempt) sim.Verdict {
		if a.Opcode == verbs.OpWrite && a.Device == "sim0" {
			routed.Or(1 << (a.QPN % 64))
		} else if a.Opcode == verbs.OpWrite && a.Device == "sim1" {
			carried.Store(true)
		}
		return sim.Verdict{Drop: a.Device != "sim0" && !works.Load()}
	})
	c, _ := w.pair(t, w.echo, func(c *tcp.Config) { // first the server, then the client
		devices = devices[1:]
		c.Fabric = twoPorts{c.Fabric.(*Fabric), devices[0].Addrs[0]}
	})
	defer w.echoing(t, c, 4, 50_000)()
	twoOnTheRoute := func() bool { bits := routed.Load(); return bits&(bits-1) != 0 }
	until(t, "both links follow the route", twoOnTheRoute)
	works.Store(true)
	until(t, "the rail carries payload", carried.Load)
	routed.Store(0)
	works.Store(false)
	until(t, "both links follow the route again", twoOnTheRoute)
}
