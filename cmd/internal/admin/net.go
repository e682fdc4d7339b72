package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"

	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/internal/connect"
	"rfs/node"
	"rfs/verbs/discover"
)

// RDMAPorts returns the ports of the RDMA devices, or a note that says why there are none.
func RDMAPorts(cfg *config.Transport) (ports []discover.Port, note string, err error) {
	devices, err := node.Devices(cfg)
	if errors.Is(err, errors.ErrUnsupported) {
		return []discover.Port{}, err.Error(), nil
	}
	if err == nil {
		ports, err = discover.Scan(devices)
	}
	if err == nil && len(ports) == 0 {
		return []discover.Port{}, "no RDMA device", nil
	}
	return ports, "", err
}

// ShowPorts prints a table of ports and their GIDs.
func ShowPorts(w io.Writer, ports []discover.Port) {
	t := cli.Table(w, "DEVICE", "PORT", "STATE", "LINK", "MTU", "LID", "GID", "TYPE", "ADDRESS", "INTERFACE")
	for _, p := range ports {
		if p.Error != "" {
			t.AppendRow([]any{p.Device, p.Port, p.Error})
			continue
		}
		head := []any{p.Device, p.Port, p.State, p.Link, p.MTU, p.LID}
		if len(p.GIDs) == 0 {
			t.AppendRow(head)
		}
		for _, g := range p.GIDs {
			t.AppendRow(append(head, g.Index, g.Type, g.Addr, g.Netdev))
			head = []any{"", "", "", "", "", ""}
		}
	}
	t.Render()
}

// Route is the network route to a peer, with its RDMA path if it has one.
type Route struct {
	discover.Route
	RDMA  *discover.Path  `json:"rdma"`              // the path of the first rail
	Rails []discover.Path `json:"rails,omitempty"`   // the paths of all rails, if there are several
	Why   string          `json:"why_not,omitempty"` // the reason why RDMA is nil, or why a rail is missing

	Found []netip.Prefix `json:"found_rails,omitempty"` // further ports, if no devices are named
}

// NetworkRoute returns the kernel's route to a host.
func NetworkRoute(ctx context.Context, peer string) (discover.Route, error) {
	a, err := netip.ParseAddr(peer)
	if err != nil {
		addrs, err := net.DefaultResolver.LookupNetIP(ctx, "ip", peer)
		if err != nil {
			return discover.Route{}, fmt.Errorf("net route: %w", err)
		}
		a = addrs[0].Unmap()
	}
	return discover.RouteTo(a)
}

// FindRoute returns the route to a peer, under the settings that transport returns.
func FindRoute(ctx context.Context, peer string, transport func() (config.Transport, error)) (r Route, err error) {
	if r.Route, err = NetworkRoute(ctx, peer); err != nil {
		return r, err
	}
	cfg, err := transport()
	if err != nil {
		return r, err
	}
	ports, note, err := RDMAPorts(&cfg)
	if err != nil || note != "" {
		r.Why = note
		return r, err
	}
	paths, err := node.Paths(&cfg, r.Route, ports)
	if err != nil {
		r.Why = err.Error()
	}
	if len(paths) > 0 {
		r.RDMA = &paths[0]
	}
	if len(paths) > 1 {
		r.Rails = paths
	}
	r.Found = connect.FoundRails(&cfg, r.Route, ports)
	return r, nil
}

// Show prints the route.
func (r Route) Show(w io.Writer) {
	fmt.Fprintf(w, "%v  by %s from %v", r.Peer, r.Netdev, r.Source)
	if r.Gateway.IsValid() {
		fmt.Fprintf(w, " through %v", r.Gateway)
	}
	fmt.Fprintln(w)
	if r.RDMA == nil {
		fmt.Fprintf(w, "  tcp   %s\n", r.Why)
		return
	}
	rails := r.Rails
	if rails == nil {
		rails = []discover.Path{*r.RDMA}
	}
	for _, p := range rails {
		fmt.Fprintf(w, "  rdma  %s port %d, GID %d %v, MTU %v: %s\n", p.Device, p.Port, p.GIDIndex, p.GID, p.MTU, p.Why)
		for _, n := range p.NotTaken {
			fmt.Fprintf(w, "  not   %s\n", n)
		}
	}
	for _, a := range r.Found {
		fmt.Fprintf(w, "  rail  %v, if the peer has a port in %v\n", a.Addr(), a.Masked())
	}
	if r.Why != "" {
		fmt.Fprintf(w, "  not   %s\n", r.Why)
	}
}
