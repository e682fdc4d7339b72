package rdma

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"

	"rfs/verbs"
	"rfs/verbs/discover"
)

// rails returns an IP address of each port that can share the load of a route's port. The route's source comes first.
// The result is empty if the route has no port, or the kernel does not know the port's rate.
//
// A further port must be active, of the same kind, and at least as fast, because all links get equal load. On Ethernet
// it must also be in a subnet of its own: otherwise Linux may answer ARP requests for one port with the other's MAC
// address.
func rails(r discover.Route, ports []discover.Port, rate func(discover.Port) float64, addresses func(string) []netip.Prefix) []netip.Prefix {
	portOf := func(r discover.Route) int {
		path, _ := discover.Choose(r, ports) // an empty path matches no port
		return slices.IndexFunc(ports, func(p discover.Port) bool { return p.Device == path.Device && p.Port == path.Port })
	}
	first, own := portOf(r), addresses(r.Netdev)
	source := slices.IndexFunc(own, func(a netip.Prefix) bool { return a.Addr() == r.Source })
	if first < 0 || source < 0 {
		return nil
	}
	least := rate(ports[first])
	if least == 0 {
		return nil
	}
	found := []netip.Prefix{own[source]}
	for i, p := range ports {
		if i == first || p.Link != ports[first].Link || rate(p) < least {
			continue
		}
		for _, netdev := range p.Netdevs {
			list := addresses(netdev)
			at := slices.IndexFunc(list, func(a netip.Prefix) bool {
				return a.Addr().IsGlobalUnicast() && a.Addr().Is4() == r.Source.Is4() &&
					(p.Link == verbs.LinkInfiniBand || !slices.ContainsFunc(found, a.Overlaps)) &&
					portOf(discover.Route{Source: a.Addr(), Netdev: netdev}) == i
			})
			if at >= 0 {
				found = append(found, list[at])
				break
			}
		}
	}
	return found
}

// rateOf returns a port's rate in Gbit/s, or 0. The kernel writes it as "200 Gb/sec (4X HDR)".
func rateOf(p discover.Port) (gbit float64) {
	text, _ := os.ReadFile(fmt.Sprintf("/sys/class/infiniband/%s/ports/%d/rate", p.Device, p.Port))
	_, _ = fmt.Sscan(string(text), &gbit)
	return gbit
}

func addressesOf(netdev string) (list []netip.Prefix) {
	i, err := net.InterfaceByName(netdev)
	if err != nil {
		return nil
	}
	addrs, _ := i.Addrs() // the interface may be gone
	for _, a := range addrs {
		if p, err := netip.ParsePrefix(a.String()); err == nil {
			list = append(list, p)
		}
	}
	return list
}
