package group

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// A replica's id stands for its promises: its votes, and the entries that it has acknowledged. A replica that has lost
// its store must not reuse its old id: it could vote twice in a term, and elect a leader that lacks committed entries
// (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", 5.2 and 5.4). So a replica with an
// empty store accepts an id only if the leader lists that id as a learner that has never acknowledged an entry.
// Otherwise the replica must have lost its store. It reports that, and waits until it is removed and added again.
// A damaged store is another matter, because its witness is left: see heal.go.

// joinTime is the timeout for asking another replica for its status.
const joinTime = time.Second

// join is called when a replica with an empty store receives a message. It adopts the identity to which the message is
// addressed, if the leader confirms that this identity is new.
func (g *Group) join(ctx context.Context, self identity, from uint64, addr transport.Addr) *metapb.Response {
	if !g.joining.TryLock() {
		return metapb.Refuse(wire.StatusUnavailable, "this replica is asking the leader what it is")
	}
	defer g.joining.Unlock()
	s, err := g.askStatus(ctx, addr)
	if err != nil {
		return metapb.Refuse(wire.StatusUnavailable, "this replica belongs to no cluster, and %v does not say which part it has: %v", addr, err)
	}
	if s.GetRole() != roleLeader || s.GetId() != from || attr.UUIDFrom(s.GetCluster()) != self.cluster {
		return metapb.Refuse(wire.StatusUnavailable, "this replica belongs to no cluster, and learns only from the leader what it is")
	}
	learner := slices.ContainsFunc(s.GetMembers(), func(m *metapb.Member) bool { return m.GetId() == self.id && m.GetLearner() })
	answered := slices.ContainsFunc(s.GetProgress(), func(p *metapb.Progress) bool { return p.GetId() == self.id && p.GetMatch() > 0 })
	if !learner || answered {
		if g.lost.Swap(&self) == nil {
			g.log.Error("metadata replica has lost its store", "dir", g.cfg.Dir, "remedy", g.lostStore(self.id, g.cfg.Addr))
		}
		return metapb.Refuse(wire.StatusUnavailable, "%s", g.lostStore(self.id, g.cfg.Addr))
	}
	if !g.call(ctx, func() { err = g.adopt(self) }) {
		return metapb.Refused(wire.StatusUnavailable)
	}
	if err != nil {
		return metapb.Refuse(wire.StatusIO, "%v", err)
	}
	return nil
}

// lostStore returns the message for a replica that has lost its store, including the commands to recover it.
func (g *Group) lostStore(id uint64, a transport.Addr) string {
	flag := ""
	if g.cfg.Number != 0 {
		flag = fmt.Sprintf("--group %d ", g.cfg.Number)
	}
	return fmt.Sprintf("metadata replica %d has lost its store: it holds nothing and does not vote; type `rfs meta remove %s%d`, then `rfs meta add %s%s`",
		id, flag, id, flag, a.Address)
}

func (g *Group) askStatus(ctx context.Context, addr transport.Addr) (*metapb.ReplicaStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, joinTime)
	defer cancel()
	rep, err := g.Ask(ctx, addr, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}})
	if err == nil {
		err = metapb.Error(wire.OpAdmin, wire.Status(rep.GetStatus()), rep)
	}
	return rep.GetReplica(), err
}

// Ask sends one request to this group's replica at an address, on a new connection. A refusal is a response, not an error.
func (g *Group) Ask(ctx context.Context, addr transport.Addr, req *metapb.AdminRequest) (*metapb.Response, error) {
	conn, err := g.cfg.Transport.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	rep := new(metapb.Response)
	st, err := metapb.Exchange(ctx, route.To(conn, g.cfg.Number), g.cfg.Arena, wire.OpAdmin, req, rep, 0)
	rep.Status = uint32(st)
	return rep, err
}

// unfit returns why the replica at an address cannot become a member, or nil. It must run, have an empty store, and
// understand the cluster's version.
func (g *Group) unfit(ctx context.Context, addr transport.Addr) *metapb.Response {
	s, err := g.askStatus(ctx, addr)
	switch {
	case err != nil:
		return metapb.Refuse(wire.StatusInvalid, "no metadata replica answers at %s (%v): start rfsd there, with the role \"meta\", and add it again", addr.Address, err)
	case s.GetId() != 0:
		remedy := "empty its meta.dir except for folders " + GuestPrefix + "N"
		if g.cfg.Number != 0 {
			remedy = fmt.Sprintf("remove only the folder %s%d from its meta.dir", GuestPrefix, g.cfg.Number)
		}
		return metapb.Refuse(wire.StatusInvalid, "%s has the store of replica %d of cluster %v: stop rfsd there, %s, start it, and add it again",
			addr.Address, s.GetId(), attr.UUIDFrom(s.GetCluster()), remedy)
	}
	return g.RefuseOld(s.GetVersion(), "the metadata replica at "+addr.Address, "rfsd")
}

// emptied returns a refusal if a member that votes has lost its store. It returns nil if the store is there, or the
// member does not answer.
func (g *Group) emptied(ctx context.Context, m attr.Member) *metapb.Response {
	if s, err := g.askStatus(ctx, m.Addr); err == nil && s.GetId() == 0 && m.ID != g.ID() {
		return metapb.Refuse(wire.StatusInvalid, "%s", g.lostStore(m.ID, m.Addr))
	}
	return nil
}

// stranded returns why a member cannot be removed, or nil. A majority of the other members must answer, or no leader
// can ever be elected again.
func (g *Group) stranded(ctx context.Context, id uint64) *metapb.Response {
	left := slices.DeleteFunc(slices.Clone(g.machine.Applied().Members), func(m attr.Member) bool { return m.ID == id || m.Learner })
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // once enough members have answered, do not wait for the rest
	said := make(chan string, len(left))
	for _, m := range left {
		wg.Go(func() { said <- g.silence(ctx, m) })
	}
	var silent []string
	for n := range left {
		if why := <-said; why != "" {
			silent = append(silent, why)
		} else if n+1-len(silent) > len(left)/2 {
			return nil
		}
	}
	slices.Sort(silent)
	return metapb.Refuse(wire.StatusInvalid, "without replica %d no majority would be left, and the file system would stop for good: %s; bring it back, or remove it first",
		id, strings.Join(silent, ", "))
}

// silence returns why a member cannot vote, or "".
func (g *Group) silence(ctx context.Context, m attr.Member) string {
	if m.ID == g.ID() {
		return ""
	}
	s, err := g.askStatus(ctx, m.Addr)
	switch {
	case err != nil:
		return fmt.Sprintf("replica %d at %s does not answer", m.ID, m.Addr.Address)
	case s.GetId() != m.ID:
		return fmt.Sprintf("replica %d at %s has lost its store", m.ID, m.Addr.Address)
	case !findingOf(s).runs || !findingOf(s).Said.whole():
		return fmt.Sprintf("replica %d at %s has stopped or is damaged", m.ID, m.Addr.Address)
	}
	return ""
}
