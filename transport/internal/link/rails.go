package link

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
)

// Two nodes that name no devices find their rails. The texts of the QPAIR frames carry this, and earlier releases
// ignore a text beside an offer:
//
//	first link     "ports?"          ---->
//	                                 <----  "10.0.0.2/24 10.0.1.2/24"
//	a later link   "port 10.0.1.2"   ---->  the server makes its queue pair on that port
//
// All TCP streams, and the first link's queue pair, follow the route. So does a link whose rail does not work, until
// Conn.upgrade finds that it does.
const (
	askPorts = "ports?"
	usePort  = "port "
	maxPorts = 8 // their list fits into a QPAIR
)

// A railFinder is a Fabric that can use more ports than that of the route.
type railFinder interface {
	// FindRails returns an address of each port, that of the route first. Open accepts them as local.
	FindRails(local, remote net.Addr) []netip.Prefix
}

// A rail is a pair of ports. The zero value stands for those of the route.
type rail struct{ client, server netip.Addr }

func netAddr(a netip.Addr) net.Addr { return &net.TCPAddr{IP: a.AsSlice()} }

// ends returns the client's arguments for Fabric.Open.
func (r rail) ends(nc net.Conn) (local, remote net.Addr) {
	if r == (rail{}) {
		return nc.LocalAddr(), nc.RemoteAddr()
	}
	return netAddr(r.client), netAddr(r.server)
}

// ports returns this node's ports for the peer of nc.
func (t *Transport) ports(nc net.Conn) (list []netip.Prefix) {
	if f, ok := t.cfg.Fabric.(railFinder); ok {
		list = f.FindRails(nc.LocalAddr(), nc.RemoteAddr())
	}
	return list[:min(len(list), maxPorts)]
}

// railRequest returns the text beside the client's offer.
func (c *Conn) railRequest(stream int, r rail) string {
	switch {
	case r != rail{}:
		return usePort + r.server.String()
	case stream == 0 && c.t.cfg.Streams > 1:
		return askPorts
	}
	return ""
}

// serverPort returns the address for the server's end of a queue pair.
func (t *Transport) serverPort(nc net.Conn, request string) (net.Addr, error) {
	want, ok := strings.CutPrefix(request, usePort)
	if !ok {
		return nc.LocalAddr(), nil
	}
	for _, p := range t.ports(nc) {
		if p.Addr().String() == want {
			return netAddr(p.Addr()), nil
		}
	}
	return nil, fmt.Errorf("its port %q is not usable now: see `rfs net devices` there", want)
}

// railAnswer returns the text beside the server's offer.
func (t *Transport) railAnswer(nc net.Conn, request string) string {
	var list []string
	if request == askPorts {
		for _, p := range t.ports(nc) {
			list = append(list, p.String())
		}
	}
	return strings.Join(list, " ")
}

// learnRails takes the server's answer on the first link.
func (c *Conn) learnRails(nc net.Conn, answer string) {
	var server []netip.Prefix
	for word := range strings.FieldsSeq(answer) {
		if p, err := netip.ParsePrefix(word); err == nil {
			server = append(server, p)
		}
	}
	var plan []rail
	if len(server) > 0 {
		plan = planRails(c.t.ports(nc), server, c.t.cfg.Streams)
	}
	c.rails.Store(&plan)
}

// planRails gives each stream the pair of ports that the earlier streams use least. Two ports are a pair if they are in
// the same subnet, or are those of the route.
func planRails(client, server []netip.Prefix, streams int) []rail {
	if len(client) == 0 {
		return nil
	}
	route := rail{client[0].Addr(), server[0].Addr()}
	pairs := []rail{route}
	for _, c := range client {
		for _, s := range server {
			if c.Masked() == s.Masked() && c != s { // equal addresses belong to a network within each node
				pairs = append(pairs, rail{c.Addr(), s.Addr()})
			}
		}
	}
	plan, uses := make([]rail, streams), map[netip.Addr]int{}
	load := func(r rail) int { return uses[r.client] + uses[r.server] }
	for i := range plan {
		r := slices.MinFunc(pairs, func(a, b rail) int { return load(a) - load(b) })
		uses[r.client]++
		uses[r.server]++
		if r != route {
			plan[i] = r
		}
	}
	return plan
}

// railOf returns the rail that a stream should use.
func (c *Conn) railOf(stream int) rail {
	if plan := c.rails.Load(); plan != nil && stream < len(*plan) {
		return (*plan)[stream]
	}
	return rail{}
}

// dialRail returns a link on the stream's rail, or nil if the stream has to follow the route.
func (c *Conn) dialRail(ctx context.Context, network, address string, stream int) *link {
	r := c.railOf(stream)
	if r == (rail{}) || c.t.qpMode(network) == qpNever {
		return nil
	}
	l, err := c.dial(ctx, network, address, stream, qpRail)
	if errors.Is(err, errNoQPair) && c.ctx.Err() == nil {
		c.railOnce.Do(func() {
			c.t.cfg.Log.Warn("transport: a rail does not work: check its network, or name the good ones in transport.devices",
				"peer", c.addr, "from", r.client, "to", r.server, "err", err)
		})
	}
	return l
}
