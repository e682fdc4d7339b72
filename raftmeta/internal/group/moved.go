package group

import (
	"cmp"
	"context"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/linkprobe"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// The state has the members' addresses, and only a leader can change it. So after a renumbering each replica finds the
// others by itself, and the leader that they then elect stores the new addresses.
//
// A copy of a replica has the same id. So what a replica says of itself moves nothing: the admin decides, by the
// configuration of the other replicas. A member has moved if
//
//   - it does not answer at its old address,
//   - Config.Listed lacks that address, or another host answers there,
//   - all hosts of Config.Listed answer, since a silent one may be the original under another name,
//   - and exactly one of them has its id.

// A move is a member's new address, which holds while the state has the old one.
type move struct{ from, to transport.Addr }

// addrOf returns where a member is. The caller holds mu.
func (ps *peers) addrOf(m attr.Member) transport.Addr {
	if mv, ok := ps.moved[m.ID]; ok && mv.from == m.Addr {
		return mv.to
	}
	return m.Addr
}

func (g *Group) addrOf(m attr.Member) transport.Addr {
	g.peers.mu.Lock()
	defer g.peers.mu.Unlock()
	return g.peers.addrOf(m)
}

// A finder looks for the members that have moved.
type finder struct {
	*Group
	alias  transport.Addr            // leads to this replica, although it advertises another address
	missed map[uint64]transport.Addr // the addresses that the log has named
}

func (g *Group) findMoved() {
	f := finder{Group: g, missed: map[uint64]transport.Addr{}}
	g.looked.Store(g.lookAround())
	for len(g.cfg.Listed) > 0 && pause.For(g.ctx, 2*electionTicks*g.cfg.Tick) {
		if g.ID() == 0 || g.gone.Load() || g.stopIfCopy() {
			continue
		}
		for _, m := range g.latest.Load().Members {
			if at := g.addrOf(m); f.isMissing(m.ID, at) {
				f.lookFor(m, at)
			}
		}
		g.storeMoves()
	}
}

// lookAround reports whether Raft may begin. It keeps a start from making a second leader.
func (g *Group) lookAround() bool {
	if len(g.cfg.Listed) == 0 || g.ID() == 0 {
		return true
	}
	g.learnMoves()
	return !g.stopIfCopy()
}

// learnMoves takes the addresses that the group has stored while this replica was away. An old image of a member
// may run at its former address, and the two would be a majority.
func (g *Group) learnMoves() {
	own := g.latest.Load()
	if !slices.ContainsFunc(own.Members, func(m attr.Member) bool { return m.ID != g.ID() && !g.isListed(m.Addr) }) {
		return
	}
	all := make([]*metapb.ReplicaStatus, len(g.cfg.Listed))
	_ = parallel.For(len(all), len(all), func(i int) error {
		if !attr.SameAddr(g.cfg.Listed[i], g.cfg.Addr) {
			all[i], _ = g.statusAt(g.cfg.Listed[i]) // silence teaches nothing
		}
		return nil
	})
	newest := slices.MaxFunc(all, func(a, b *metapb.ReplicaStatus) int { return cmp.Compare(a.GetApplied(), b.GetApplied()) })
	if newest.GetApplied() <= own.Index {
		return
	}
	for _, m := range attr.MembersFromPB(newest.GetMembers()) {
		if was := own.member(m.ID); was != nil && m.ID != g.ID() && was.Addr != m.Addr {
			g.redirect(*was, m.Addr)
		}
	}
}

// redirect sends the messages for a member to a new address.
func (g *Group) redirect(m attr.Member, to transport.Addr) {
	g.log.Warn("a metadata replica has a new address", "replica", m.ID, "old", g.addrOf(m).Address, "new", to.Address)
	g.peers.mu.Lock()
	g.peers.moved[m.ID] = move{m.Addr, to}
	g.peers.mu.Unlock()
	g.call(g.ctx, g.updatePeers)
}

func (g *Group) isListed(a transport.Addr) bool {
	return slices.ContainsFunc(g.cfg.Listed, func(b transport.Addr) bool { return attr.SameAddr(a, b) })
}

// isMissing reports whether a member may have left an address. It sends nothing.
func (f *finder) isMissing(id uint64, at transport.Addr) bool {
	if id == f.ID() {
		return f.serves.Load() && !attr.SameAddr(at, f.cfg.Addr) && at != f.alias
	}
	if f.witness.load().Unsure { // it calls nobody, so no call fails
		return true
	}
	p := f.peers.get(id)
	return p != nil && p.failing.Load() && (!f.isListed(at) || f.Peer(id).Refusal != "")
}

// lookFor redirects the messages for a member if it has moved.
func (f *finder) lookFor(m attr.Member, at transport.Addr) {
	to, found := f.search(m.ID)
	switch there, err := f.whoIsAt(at); { // last, since the member may only have been restarting
	case there.ID == m.ID:
		if m.ID == f.ID() {
			f.alias = at
		}
	case err != nil && f.isListed(at):
	case found && !attr.SameAddr(to, at):
		f.redirect(m, to)
	case f.missed[m.ID] != at && f.ctx.Err() == nil:
		f.missed[m.ID] = at
		f.log.Warn("a metadata replica does not answer at its address: if it has a new one, "+
			"cluster.meta must list that in place of the old one, and only hosts that run",
			"replica", m.ID, "address", at.Address)
	}
}

// search returns the address that a member advertises, if it is the only listed replica with its id.
func (g *Group) search(id uint64) (transport.Addr, bool) {
	all := make([]transport.Addr, len(g.cfg.Listed))
	err := parallel.For(len(all), len(all), func(i int) error {
		there, err := g.whoIsAt(g.cfg.Listed[i])
		if there.ID == id {
			all[i] = there.Addr
		}
		return err
	})
	all = slices.Compact(slices.DeleteFunc(all, func(a transport.Addr) bool { return a.Address == "" }))
	if err != nil || len(all) != 1 {
		return transport.Addr{}, false
	}
	there, _ := g.whoIsAt(all[0])
	return all[0], there.ID == id
}

// whoIsAt returns this group's replica at an address, if any, with the address that it advertises.
func (g *Group) whoIsAt(a transport.Addr) (attr.Member, error) {
	s, err := g.statusAt(a)
	if s == nil {
		return attr.Member{}, err
	}
	return attr.Member{ID: s.GetId(), Addr: attr.AddrFromPB(s.GetAddr())}, nil
}

// statusAt returns the status of this group's replica at an address, or nil. It avoids the local socket, at which a
// replica of this host answers whatever its address is.
func (g *Group) statusAt(a transport.Addr) (*metapb.ReplicaStatus, error) {
	s, err := g.askStatus(g.ctx, linkprobe.FromAfar(a))
	if err != nil || attr.UUIDFrom(s.GetCluster()) != g.self.Load().cluster {
		return nil, err
	}
	return s, nil
}

// storeMoves has a leader store the new addresses. It leaves its own to the next leader, unless it is the only voter.
func (g *Group) storeMoves() {
	now := g.latest.Load()
	if !g.serves.Load() || now.Version < placement.Version9 {
		return
	}
	ctx, cancel := context.WithTimeout(g.ctx, 2*electionTicks*g.cfg.Tick)
	defer cancel()
	resigns := false
	for _, m := range now.Members {
		switch to := g.addrOf(m); {
		case to == m.Addr:
		case m.ID == g.ID() && len(now.Voters) > 1:
			resigns = true
		case g.change(ctx, raftpb.ConfChangeType_ConfChangeUpdateNode, attr.Member{ID: m.ID, Addr: to}) != nil:
			return // the next round tries again
		}
	}
	if resigns {
		g.handOver(func(uint64) bool { return true })
	}
}
