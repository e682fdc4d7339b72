package group

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/base/random"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file bootstraps a cluster and changes its membership.
//
// A change is a ConfChangeV2 entry whose context is a confContext, so that the address comes with the id in one entry.
// A new replica is a learner until its log has caught up, then a voter. Ids are never reused, so a non-member whose id
// is below Applied.NextMember must have been removed.

// confContext is the context of a change of membership.
type confContext struct {
	Token  uint64      `json:"token"`
	Member attr.Member `json:"member"`
}

// Init makes this replica, which must be empty, a member of a new cluster.
func (g *Group) Init(ctx context.Context, m *metapb.Init) *metapb.Response {
	var err error
	if !g.call(ctx, func() { err = g.init(m) }) {
		return metapb.Refused(wire.StatusUnavailable)
	}
	if err != nil {
		return metapb.Refuse(metapb.StatusOf(err), "%v", err)
	}
	return &metapb.Response{}
}

func (g *Group) init(m *metapb.Init) error {
	cluster, id := attr.UUIDFrom(m.GetCluster()), m.GetId()
	if s := g.self.Load(); s != nil {
		if s.cluster == cluster && s.id == id {
			return nil // the answer to an earlier init was lost
		}
		return fmt.Errorf("it is replica %d of cluster %v: choose an empty directory: %w", s.id, s.cluster, rfs.ErrExist)
	}
	if g.healing.unusable {
		return fmt.Errorf("%s: %w", g.ailment(), rfs.ErrExist)
	}
	if g.cfg.Join {
		return fmt.Errorf("it was started to join a cluster: start it without the option to join: %w", rfs.ErrInvalid)
	}
	if cluster.IsZero() || id == 0 || len(m.GetMembers()) == 0 {
		return fmt.Errorf("init without a cluster, an id or members: %w", rfs.ErrInvalid)
	}
	if version := attr.VersionFrom(m.GetVersion()); version > g.cfg.Version {
		return fmt.Errorf("%w: %w", attr.TooOld(version, g.cfg.Version), rfs.ErrInvalid)
	}
	return g.create(identity{cluster, id}, attr.InitIndex, attr.InitTerm, func(b *pebble.Batch) error { return g.machine.Init(b, firstHalf, m) })
}

// adopt gives a joining replica the identity that the leader has assigned to it.
func (g *Group) adopt(self identity) error {
	if g.self.Load() != nil {
		return nil
	}
	g.log.Info("metadata replica joins", "replica", self.id, "cluster", self.cluster)
	return g.create(self, 0, 0, func(b *pebble.Batch) error { return g.machine.InitEmpty(b, firstHalf, self.cluster) })
}

// create fills the empty store with an identity and with a state as of an entry, and starts Raft.
func (g *Group) create(self identity, index, term uint64, putState func(*pebble.Batch) error) error {
	if err := writeDurably(g.db, func(b *pebble.Batch) error { return errors.Join(putState(b), beginLog(b, self, index, term)) }); err != nil {
		return err
	}
	g.lost.Store(nil)
	return g.startRaft(self, firstHalf)
}

// applyChange tells Raft of a committed change of the members, and returns the change for the machine.
func (g *Group) applyChange(e *raftpb.Entry) (*Change, error) {
	cc := new(raftpb.ConfChangeV2)
	if err := proto.Unmarshal(e.GetData(), cc); err != nil {
		return nil, g.rlog.corrupt("entry %d is not a change of membership: %v", e.GetIndex(), err)
	}
	var said confContext
	if len(cc.GetContext()) > 0 {
		if err := json.Unmarshal(cc.GetContext(), &said); err != nil {
			return nil, g.rlog.corrupt("entry %d has a malformed context: %v", e.GetIndex(), err)
		}
	}
	c := &Change{Conf: g.raft.ApplyConfChange(cc), token: said.Token}
	for _, one := range cc.GetChanges() {
		switch id := one.GetNodeId(); one.GetType() {
		case raftpb.ConfChangeType_ConfChangeAddLearnerNode:
			c.Added = append(c.Added, attr.Member{ID: id, Addr: said.Member.Addr})
		case raftpb.ConfChangeType_ConfChangeUpdateNode:
			c.Moved = append(c.Moved, attr.Member{ID: id, Addr: said.Member.Addr})
		case raftpb.ConfChangeType_ConfChangeRemoveNode:
			c.Removed = append(c.Removed, id)
		}
	}
	return c, nil
}

// changeApplied updates the peers after the machine has applied a membership change, and answers its proposer.
func (g *Group) changeApplied(c *Change) {
	if slices.Contains(c.Removed, g.ID()) {
		g.removed()
	}
	g.updatePeers()
	if proposer := g.changes[c.token]; proposer != nil {
		proposer <- nil
		delete(g.changes, c.token)
	}
}

// removed notes that the cluster has removed this replica.
func (g *Group) removed() {
	if g.gone.CompareAndSwap(false, true) {
		g.log.Warn("this metadata replica was removed from the cluster: stop it and empty its directory, except for folders group-N", "replica", g.ID(), "dir", g.cfg.Dir)
	}
}

// change proposes a change of membership, and waits until it is applied.
func (g *Group) change(ctx context.Context, typ raftpb.ConfChangeType, m attr.Member) error {
	c := confContext{Token: random.Uint64() | 1, Member: m}
	body, err := json.Marshal(c)
	if err != nil {
		return err
	}
	data, err := proto.Marshal(&raftpb.ConfChangeV2{
		Changes: []*raftpb.ConfChangeSingle{{Type: typ.Enum(), NodeId: new(m.ID)}}, Context: body,
	})
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		applied := make(chan error, 1)
		refused := false
		if !g.call(ctx, func() {
			if !g.leading {
				applied <- errNotLeader
				return
			}
			msg := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.ID()), Entries: []*raftpb.Entry{{Type: raftpb.EntryConfChangeV2.Enum(), Data: data}}}
			err := g.raft.Step(msg)
			// If another membership change is still pending, Raft replaces this one with an empty entry.
			if refused = err != nil || msg.GetEntries()[0].GetType() != raftpb.EntryConfChangeV2; !refused {
				g.changes[c.Token] = applied
			}
		}) {
			return errNotLeader
		}
		if refused {
			pause.For(ctx, g.cfg.Tick)
			continue
		}
		select {
		case err := <-applied:
			return err
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

// AddMember adds the replica at addr as a learner, and makes it a voter when it has caught up. Until then the answer
// is "pending". Only one call of AddMember or RemoveMember may be under way.
func (g *Group) AddMember(ctx context.Context, addr transport.Addr) *metapb.Response {
	if addr.Address == "" {
		return metapb.Refuse(wire.StatusInvalid, "no address of the replica to add")
	}
	now := g.machine.Applied()
	m, known := attr.Member{ID: now.NextMember, Addr: addr}, false
	for _, x := range now.Members {
		if attr.SameAddr(x.Addr, addr) {
			m, known = x, true
		}
	}
	if slices.Contains(now.Voters, m.ID) {
		return cmp.Or(g.emptied(ctx, m), &metapb.Response{Member: m.ID})
	}
	if !known {
		if rep := g.unfit(ctx, addr); rep != nil {
			return rep
		}
		if err := g.change(ctx, raftpb.ConfChangeType_ConfChangeAddLearnerNode, m); err != nil {
			return g.changeFailed(ctx, err)
		}
	}
	if !g.caughtUp(ctx, m.ID) {
		return &metapb.Response{Pending: true}
	}
	if err := g.change(ctx, raftpb.ConfChangeType_ConfChangeAddNode, m); err != nil {
		return g.changeFailed(ctx, err)
	}
	return &metapb.Response{Member: m.ID}
}

func (g *Group) changeFailed(ctx context.Context, err error) *metapb.Response {
	switch {
	case errors.Is(err, errNotLeader):
		return g.NotLeader()
	case ctx.Err() != nil:
		return &metapb.Response{Pending: true}
	}
	return metapb.Refuse(wire.StatusUnavailable, "%v", err)
}

// caughtUp waits until a learner's log has reached the commit index. It returns false if ctx ends or the replica stops
// first.
func (g *Group) caughtUp(ctx context.Context, id uint64) bool {
	var up bool
	look := func() {
		st := g.raft.Status()
		up = g.leading && st.Progress[id].Match >= st.HardState.GetCommit()
	}
	for ctx.Err() == nil && g.call(ctx, look) {
		if up {
			return true
		}
		pause.For(ctx, g.cfg.Tick)
	}
	return false
}

// RemoveMember removes a replica from the cluster. A leader that is one of two voters hands over instead of leaving.
func (g *Group) RemoveMember(ctx context.Context, id uint64) *metapb.Response {
	switch m := g.machine.Applied(); {
	case m.member(id) == nil:
		return metapb.Refuse(wire.StatusNotFound, "there is no replica %d", id)
	case len(m.Voters) == 1 && m.Voters[0] == id:
		return metapb.Refuse(wire.StatusInvalid, "replica %d is the only one that votes: add another first", id)
	}
	if rep := g.stranded(ctx, id); rep != nil {
		return rep
	}
	if id == g.ID() && len(g.machine.Applied().Voters) == 2 {
		// The other could lose the news in a power cut, and would then need this one's vote for ever.
		g.handOver(func(uint64) bool { return true })
		return g.NotLeader()
	}
	if err := g.change(ctx, raftpb.ConfChangeType_ConfChangeRemoveNode, attr.Member{ID: id}); err != nil {
		return g.changeFailed(ctx, err)
	}
	return &metapb.Response{}
}
