package link

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
	"sync"
	"time"

	"rfs/internal/base/syscalls"
)

// A gate limits the number of peers that are not yet authenticated. When it is full, a newcomer displaces the oldest
// peer of the source with the most connections, so that no source can lock the others out. A source is an IPv4
// address, an IPv6 /64 network, or, on a Unix socket, a user.
type gate struct {
	mu    sync.Mutex
	limit int
	in    []*newcomer // the oldest first
}

type newcomer struct {
	nc     net.Conn
	source string
}

// enter admits a peer. It returns nil if the gate is full and no other peer can be displaced.
func (g *gate) enter(nc net.Conn) *newcomer {
	n := &newcomer{nc, source(nc)}
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.in) >= g.limit && !g.displace(n.source) {
		return nil
	}
	g.in = append(g.in, n)
	return n
}

// displace disconnects the oldest peer of the source with the most connections, and reports whether it did. It does
// nothing if that would leave this source with fewer connections than the newcomer's. g.mu is held.
func (g *gate) displace(by string) bool {
	have, most := map[string]int{}, 0
	for _, n := range g.in {
		have[n.source]++
		most = max(most, have[n.source])
	}
	if most <= have[by]+1 {
		return false
	}
	i := slices.IndexFunc(g.in, func(n *newcomer) bool { return have[n.source] == most })
	_ = g.in[i].nc.SetDeadline(time.Unix(1, 0)) // the connection's own goroutine then closes it
	g.in = slices.Delete(g.in, i, i+1)
	return true
}

// leave removes a peer that is authenticated, or gone.
func (g *gate) leave(n *newcomer) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.in = slices.DeleteFunc(g.in, func(x *newcomer) bool { return x == n })
}

// source returns the key by which the gate counts a peer.
func source(nc net.Conn) string {
	if uc, ok := nc.(*net.UnixConn); ok {
		if c, err := syscalls.Peer(uc); err == nil {
			return strconv.Itoa(int(c.Uid))
		}
		return "unix"
	}
	from, err := netip.ParseAddrPort(nc.RemoteAddr().String())
	if err != nil {
		return nc.RemoteAddr().String()
	}
	at := from.Addr().Unmap().WithZone("")
	if at.Is6() {
		if net64, err := at.Prefix(64); err == nil {
			return net64.String()
		}
	}
	return at.String()
}
