package rdma

import (
	"fmt"
	"net/netip"
	"testing"

	"rfs/verbs"
	"rfs/verbs/discover"
)

func TestRails(t *testing.T) {
	type nic struct {
		link    verbs.LinkLayer
		state   verbs.PortState
		gbit    float64
		address string
	}
	const eth, ib, up = verbs.LinkEthernet, verbs.LinkInfiniBand, verbs.PortActive
	roce, hdr := nic{eth, up, 200, "10.0.0.1/24"}, nic{ib, up, 200, "10.0.0.1/24"}
	for name, c := range map[string]struct {
		first, second nic
		want          int
	}{
		"two RoCE networks":          {roce, nic{eth, up, 200, "10.0.1.1/24"}, 2},
		"RoCE twice in one subnet":   {roce, nic{eth, up, 200, "10.0.0.2/24"}, 1},
		"InfiniBand in one subnet":   {hdr, nic{ib, up, 400, "10.0.0.2/24"}, 2},
		"a slow port for management": {roce, nic{eth, up, 25, "10.0.1.1/24"}, 1},
		"Ethernet beside InfiniBand": {hdr, nic{eth, up, 200, "10.0.1.1/24"}, 1},
		"no cable":                   {roce, nic{eth, verbs.PortDown, 200, "10.0.1.1/24"}, 1},
		"a link-local address":       {roce, nic{eth, up, 200, "169.254.0.1/16"}, 1},
		"RoCE in software":           {nic{eth, up, 0, "10.0.0.1/24"}, nic{eth, up, 0, "10.0.1.1/24"}, 0},
	} {
		var ports []discover.Port
		rates, addresses := map[string]float64{}, map[string][]netip.Prefix{}
		for i, n := range []nic{c.second, c.first} {
			dev, a := fmt.Sprint("dev", i), netip.MustParsePrefix(n.address)
			p := discover.Port{Device: dev, Port: 1, State: n.state, Link: n.link, LID: 1, Netdevs: []string{dev}}
			if n.link == eth {
				p.GIDs = []discover.GID{{Type: verbs.GIDRoCEv2, Addr: a.Addr(), Netdev: dev}}
			}
			ports, rates[dev], addresses[dev] = append(ports, p), n.gbit, []netip.Prefix{a}
		}
		got := rails(discover.Route{Source: netip.MustParseAddr("10.0.0.1"), Netdev: "dev1"}, ports,
			func(p discover.Port) float64 { return rates[p.Device] }, func(dev string) []netip.Prefix { return addresses[dev] })
		if want := []string{c.first.address, c.second.address}[:c.want]; fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: %v, want %v", name, got, want)
		}
	}
}
