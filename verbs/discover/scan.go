package discover

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/Mellanox/rdmamap"

	"rfs/verbs"
)

// Scan reads all ports of all devices of p. For a device that it cannot read it returns a Port
// with an Error. It is no error if there is no device.
func Scan(p verbs.Provider) ([]Port, error) {
	names, err := p.Devices()
	if err != nil {
		return nil, err
	}
	ifs, _ := net.Interfaces() // on error, go on with the GIDs alone
	slices.Sort(names)
	var out []Port
	for _, name := range names {
		ports, err := scanDevice(p, name, ifs)
		if err != nil {
			ports = []Port{{Device: name, Port: 1, Error: err.Error()}}
		}
		out = append(out, ports...)
	}
	return out, nil
}

func scanDevice(p verbs.Provider, name string, ifs []net.Interface) (ports []Port, err error) {
	c, err := verbs.Open(p, name)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	gids, err := c.GIDs()
	if err != nil {
		return nil, err
	}
	for i := 1; i <= c.Attr().Ports; i++ {
		a, err := c.Port(i)
		if err != nil {
			return nil, err
		}
		q := Port{Device: name, Port: i, State: verbs.PortState(a.State), Link: verbs.LinkLayer(a.LinkLayer), MTU: verbs.MTU(a.ActiveMTU),
			MaxMsg: a.MaxMsg, LID: a.LID, GRHRequired: a.Flags&1 != 0 && verbs.LinkLayer(a.LinkLayer) == verbs.LinkInfiniBand, Firmware: c.Attr().Firmware}
		q.addGIDs(gids, ifs)
		ports = append(ports, q)
	}
	addNetdevs(name, ports, ifs)
	return ports, nil
}

func (p *Port) addGIDs(gids []verbs.GIDEntry, ifs []net.Interface) {
	for _, g := range gids {
		if int(g.Port) != p.Port {
			continue
		}
		x := GID{Index: int(g.Index), Type: verbs.GIDType(g.Type), Addr: verbs.Addr(g.GID), Netdev: netdev(g, ifs)}
		p.GIDs = append(p.GIDs, x)
		if x.Netdev != "" && !slices.Contains(p.Netdevs, x.Netdev) {
			p.Netdevs = append(p.Netdevs, x.Netdev)
		}
	}
}

// netdev returns the name of a GID's network interface, or "" if it is not known.
func netdev(g verbs.GIDEntry, ifs []net.Interface) string {
	for _, i := range ifs {
		if g.Ifindex != 0 && uint32(i.Index) == g.Ifindex {
			return i.Name
		}
	}
	return ""
}

// addNetdevs finds the network interfaces of a device whose GIDs do not name any. That is the case with IPoIB, and on
// kernels that do not report them.
//
// It first matches IPoIB interfaces by their hardware address, which ends with the port's GUID, as the port's GID
// does. Only then does it ask rdmamap, which matches by the node's GUID, and that can differ on a virtual function.
func addNetdevs(device string, ports []Port, ifs []net.Interface) {
	for i := range ports {
		p := &ports[i]
		for _, f := range ifs {
			if p.Link == verbs.LinkInfiniBand && len(f.HardwareAddr) == 20 && slices.ContainsFunc(p.GIDs, func(g GID) bool {
				a := g.Addr.As16()
				return bytes.Equal(a[8:], f.HardwareAddr[12:])
			}) && !slices.Contains(p.Netdevs, f.Name) {
				p.Netdevs = append(p.Netdevs, f.Name)
			}
		}
	}
	if len(ports) != 1 || len(ports[0].Netdevs) > 0 {
		return // already found, or there are several ports and rdmamap cannot tell them apart
	}
	for _, i := range ifs {
		if d, err := rdmamap.GetRdmaDeviceForNetdevice(i.Name); err == nil && d == device {
			ports[0].Netdevs = append(ports[0].Netdevs, i.Name)
		}
	}
}

// To finds the path to a peer from the kernel's route and the devices, with Choose.
func To(p verbs.Provider, peer netip.Addr) (Route, Path, error) {
	r, err := RouteTo(peer)
	if err != nil {
		return r, Path{}, err
	}
	ports, err := Scan(p)
	if err != nil {
		return r, Path{}, fmt.Errorf("discover: %w", err)
	}
	path, err := Choose(r, ports)
	return r, path, err
}
