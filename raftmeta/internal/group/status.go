package group

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/raft/v3"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// softState is the part of Raft's state that other goroutines read.
type softState struct {
	role   raft.StateType
	leader uint64
	term   uint64
	commit uint64
}

// NotLeader is the answer of a replica that does not lead. It names the leader, if the replica knows one.
func (g *Group) NotLeader() *metapb.Response {
	rep := &metapb.Response{Status: uint32(wire.StatusNotLeader)}
	switch s := g.soft.Load(); {
	case g.witness.load().Unsure:
		rep.Detail = g.ailment()
	case g.self.Load() == nil:
		rep.Detail = "it belongs to no cluster yet (rfsd cluster init, or rfs meta add)"
	case g.gone.Load():
		rep.Detail = "it was removed from the cluster"
	case g.disk.Full():
		rep.Detail = g.disk.String()
	case s.leader == 0 || s.leader == g.ID():
		rep.Detail = "it knows no leader: is a majority of the replicas running?"
	default:
		rep.Leader = s.leader
		rep.Detail = fmt.Sprintf("replica %d leads", s.leader)
		if a, ok := g.peers.addr(s.leader); ok {
			rep.LeaderAddr = attr.AddrToPB(a)
		}
	}
	return rep
}

const roleLeader, roleStopped, roleRemoved = "leader", "stopped", "removed"

// Status returns the group's part of the replica's status. Each fault in it comes with its remedy.
func (g *Group) Status(ctx context.Context) *metapb.ReplicaStatus {
	out := &metapb.ReplicaStatus{Role: "uninitialized", Version: uint32(g.cfg.Version), Clock: time.Now().UnixNano()}
	if self := g.lost.Load(); self != nil {
		AddFault(out, attr.FaultLost, g.lostStore(self.id, g.cfg.Addr))
	}
	if g.gone.Load() {
		AddFault(out, attr.FaultRemoved, fmt.Sprintf("metadata replica %d was removed from the cluster: stop rfsd, and empty %s except for its folders group-N; it can then be added again", g.ID(), g.cfg.Dir))
	}
	g.addStoreFaults(out)
	out.Scrub, out.Run = g.report(), g.peers.run
	if said := g.witness.load(); g.healing.unusable {
		out.Cluster, out.Id, out.Role = said.Cluster[:], said.ID, roleStopped
	}
	self := g.self.Load()
	if self == nil {
		return out
	}
	soft, now := g.soft.Load(), g.latest.Load()
	out.Cluster, out.Id, out.Leader, out.Term, out.Commit = self.cluster[:], self.id, soft.leader, soft.term, soft.commit
	out.First, out.Last = g.rlog.span()
	out.Applied, out.Members, out.ClusterVersion = now.Index, attr.MembersToPB(now.Members), uint32(now.Version)
	out.Role = g.role(soft.role, now.member(self.id))
	if soft.role == raft.StateLeader {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		g.call(ctx, func() {
			for id, p := range g.raft.Status().Progress {
				heard := g.Peer(id)
				out.Progress = append(out.Progress, &metapb.Progress{
					Id: id, Match: p.Match, State: g.stateOf(id, p),
					Active: id == self.id || heard.Answers, Refuses: heard.Refusal,
				})
			}
		})
	}
	return out
}

func (g *Group) addStoreFaults(to *metapb.ReplicaStatus) {
	if err := g.Err(); errors.Is(err, errDiverged) {
		AddFault(to, attr.FaultDiverged, err.Error())
	} else if err != nil && !errors.Is(err, ErrDamaged) {
		AddFault(to, attr.FaultStopped, err.Error())
	}
	if text := g.ailment(); text != "" {
		AddFault(to, attr.FaultDamaged, text)
	}
	if g.scrub.disputed.Load() {
		AddFault(to, attr.FaultDiverged, "its state differs from another replica's, and no majority agrees on one")
	}
}

// AddFault adds a fault to a status.
func AddFault(to *metapb.ReplicaStatus, f attr.Fault, text string) {
	to.Faults, to.Wrong = append(to.Faults, string(f)), append(to.Wrong, text)
}

func (g *Group) role(s raft.StateType, self *attr.Member) string {
	switch {
	case g.Err() != nil:
		return roleStopped
	case g.gone.Load():
		return roleRemoved
	case s == raft.StateLeader:
		return roleLeader
	case s == raft.StateCandidate, s == raft.StatePreCandidate:
		return "candidate"
	case self != nil && self.Learner:
		return "learner"
	}
	return "follower"
}

// Stats are the counters of a replica since it was opened, and its present state: see replica.Stats.
type Stats struct {
	Leads                        bool
	Term, Commit                 uint64
	Proposals, Elections, Fsyncs uint64
	FsyncTime, FsyncMax          time.Duration
	LogFirst, LogLast            uint64 // 0 while the replica belongs to no cluster, and once its store is closed
	DiskBytes                    uint64 // 0 in the same cases
}

// counts are written by the loop alone.
type counts struct {
	proposals, elections, fsyncs atomic.Uint64
	fsyncTime, fsyncMax          atomic.Int64
}

func (c *counts) synced(took time.Duration) {
	c.fsyncs.Add(1)
	c.fsyncTime.Add(int64(took))
	c.fsyncMax.Store(max(c.fsyncMax.Load(), int64(took)))
}

// Stats returns the replica's statistics. The caller must not be between Enter and Leave.
func (g *Group) Stats() Stats {
	soft, c := g.soft.Load(), &g.counts
	s := Stats{
		Leads: soft.role == raft.StateLeader, Term: soft.term, Commit: soft.commit,
		Proposals: c.proposals.Load(), Elections: c.elections.Load(), Fsyncs: c.fsyncs.Load(),
		FsyncTime: time.Duration(c.fsyncTime.Load()), FsyncMax: time.Duration(c.fsyncMax.Load()),
	}
	if g.ID() != 0 && g.Enter() {
		defer g.Leave()
		s.LogFirst, s.LogLast = g.rlog.span()
		s.DiskBytes = g.db.Metrics().DiskSpaceUsage()
	}
	return s
}
