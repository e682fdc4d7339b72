package discover

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"os"

	"github.com/jsimonetti/rtnetlink/v2"
	"golang.org/x/sys/unix"
)

// RouteTo asks the kernel how it reaches peer.
func RouteTo(peer netip.Addr) (Route, error) {
	peer = peer.Unmap()
	c, err := rtnetlink.Dial(nil)
	if err != nil {
		return Route{}, fmt.Errorf("discover: route netlink: %w", err)
	}
	defer c.Close()
	req := &rtnetlink.RouteMessage{Family: unix.AF_INET, DstLength: 32, Attributes: rtnetlink.RouteAttributes{Dst: peer.AsSlice()}}
	if peer.Is6() {
		req.Family, req.DstLength = unix.AF_INET6, 128
	}
	got, err := c.Route.Get(req)
	if err != nil || len(got) == 0 {
		return Route{}, fmt.Errorf("discover: no route to %v: %w", peer, cmp.Or(err, os.ErrNotExist))
	}
	a := got[0].Attributes
	r := Route{Peer: peer, Source: addr(a.Src), Gateway: addr(a.Gateway)}
	i, err := net.InterfaceByIndex(int(a.OutIface))
	if err != nil {
		return Route{}, fmt.Errorf("discover: interface %d of the route to %v: %w", a.OutIface, peer, err)
	}
	r.Netdev = i.Name
	return r, nil
}

func addr(b net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(b)
	return a.Unmap()
}
