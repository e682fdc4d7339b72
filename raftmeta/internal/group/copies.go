package group

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// refuseCopy returns a refusal unless a request comes from the member's IP address, or from the process that answers
// there. A copy of its host has the same id, and may advertise the same address. It would vote and acknowledge in the
// member's name.
func (g *Group) refuseCopy(ctx context.Context, req transport.Request, p *peer, run uint64) *metapb.Response {
	if run == 0 || run == p.run.Load() {
		return nil
	}
	from := req.Peer().Addr
	if !isSameHost(ctx, from, p.addr.Address) {
		if there, err := g.askStatus(ctx, p.addr); err != nil || there.GetRun() != run {
			const remedy = "if it has moved, correct cluster.meta here; otherwise check the path to it, and look for a copy of its host"
			if p.failing.Store(true); p.refused.Swap(run) != run {
				g.log.Warn("a metadata replica calls, but does not answer at its address: "+remedy,
					"replica", p.id, "address", p.addr.Address, "from", from)
			}
			return metapb.Refuse(wire.StatusPermission, "it does not find replica %d at %s: %s", p.id, p.addr.Address, remedy)
		}
	}
	p.run.Store(run)
	return nil
}

// stopIfCopy stops the only voter of a group if another process answers with its id at its address, and reports whether
// it did. Nobody else can refuse such a copy. It would lead, and delete files that the original has kept.
func (g *Group) stopIfCopy() bool {
	now := g.latest.Load()
	self := now.member(g.ID())
	if self == nil || self.Learner || len(now.Voters) > 1 {
		return false
	}
	there, _ := g.statusAt(self.Addr)
	if there.GetId() != self.ID || there.GetRun() == 0 || there.GetRun() == g.peers.run {
		return false
	}
	g.call(g.ctx, func() {
		g.fail(fmt.Errorf("it is a copy of replica %d, which runs at %s: if the replica has moved here, stop the other one; "+
			"otherwise stop rfsd here, and empty %s except for its folders group-N", self.ID, self.Addr.Address, g.cfg.Dir))
	})
	return true
}

// isSameHost reports whether a transport.Peer.Addr, "NAME (IP:PORT)", has the IP address of a HOST:PORT.
// Loopback proves nothing.
func isSameHost(ctx context.Context, from, member string) bool {
	source, err := netip.ParseAddrPort(strings.TrimSuffix(from[strings.LastIndexByte(from, '(')+1:], ")"))
	if err != nil || source.Addr().IsLoopback() {
		return false
	}
	host, _, _ := net.SplitHostPort(member)
	all, _ := net.DefaultResolver.LookupNetIP(ctx, "ip", host) // an error leaves none
	return slices.ContainsFunc(all, func(a netip.Addr) bool { return a.Unmap() == source.Addr().Unmap() })
}
