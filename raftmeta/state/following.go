package state

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// A further group has copies of what the first one decides: the map, the limits of users and jobs, the bounds of the
// root's policy, and which sessions have ended. Its leader asks for the changes, and proposes them as commands. So Apply
// reads only its own state.

func (s *Machine) stepFurther(t *Tx, cmd *grouppb.Command) *metapb.Response {
	switch op := cmd.GetOp().(type) {
	case *grouppb.Command_Followed:
		return s.follow(t, op.Followed)
	case *grouppb.Command_Deliver:
		return s.borders.deliver(t, op.Deliver)
	case *grouppb.Command_Inherit:
		return s.borders.inheritAll(t, op.Inherit)
	case *grouppb.Command_Close:
		if op.Close && !s.isEmpty() {
			return metapb.Refused(wire.StatusNotEmpty)
		}
		self := proto.CloneOf(s.cluster.groups.self)
		self.Closed = op.Close
		s.cluster.groups.putSelf(t, self)
	case *grouppb.Command_RemoveLost:
		if op.RemoveLost == 0 || op.RemoveLost == s.cluster.groups.number() {
			return metapb.Refused(wire.StatusInvalid)
		}
		s.forgetGroup(t, op.RemoveLost)
	case *grouppb.Command_Adopt:
		s.accounts.adoptLoans(t, op.Adopt)
	case *grouppb.Command_Shrink:
		s.accounts.shrink(t, rfs.InodeID(op.Shrink))
	case *grouppb.Command_Drop:
		s.accounts.dropBranch(t, rfs.InodeID(op.Drop))
	default:
		return metapb.Refuse(wire.StatusUnknownOp, "a command that only the first group carries out")
	}
	return &metapb.Response{}
}

func (s *Machine) follow(t *Tx, op *grouppb.Followed) *metapb.Response {
	var m *placement.Map
	var err error
	if len(op.GetMap()) > 0 {
		m, err = codec.DecodeMap(op.GetMap())
	} else if len(op.GetMapDifference()) > 0 {
		m, err = codec.Advance(s.cluster.cmap, op.GetMapDifference())
	}
	if err != nil {
		return metapb.Refuse(wire.StatusInvalid, "the first group's map: %v", err)
	}
	if has, got := s.cluster.groups.self.GetBlocks(), op.GetBlocks(); len(got) > len(has) && s.cluster.has(placement.Version9) && !extendsBlocks(has, got) {
		return metapb.Refuse(wire.StatusInvalid, "the blocks %v cannot replace this group's %v", got, has)
	}
	for _, c := range op.GetReturns() { // before the new map lets the queue drop entries
		s.queue.followReturns(t, attr.UUIDFrom(c.GetTarget()), c.GetReturns())
	}
	if m != nil {
		s.followLeap(t, m)
		s.changeMap(t, m)
	}
	self := proto.CloneOf(s.cluster.groups.self)
	if len(op.GetBlocks()) > len(self.GetBlocks()) {
		self.Blocks = op.GetBlocks()
		if c := &s.cluster.counters; !self.GetServes() && self.GetRecoveries() > 0 && s.cluster.has(placement.Version9) {
			// Only the last block is sure to be unused: see noteReport.
			c.NextInode = max(c.NextInode, uint64(slices.Max(self.Blocks))*route.BlockSize+c.NextInode%route.BlockSize)
		}
	}
	self.Serves = self.GetServes() || op.GetServes()
	if s.cluster.has(placement.Version9) {
		self.Recoveries = max(self.GetRecoveries(), op.GetRecoveries())
	}
	if owners := op.GetOwners(); owners != nil {
		s.accounts.followOwners(t, owners.GetAll())
		self.OwnersLimited = owners.GetIndex()
	}
	if op.StockKeep != nil {
		s.stock.setKeep(t, op.GetStockKeep())
	}
	if op.GetBounds() != nil {
		s.policies.put(t, rfs.RootInode, op.GetBounds())
	}
	if limits := op.GetLimits(); limits != nil {
		s.jobs.rates.replace(t, limits.GetAll())
	}
	s.cluster.groups.putSelf(t, self)
	return &metapb.Response{}
}

// extendsBlocks reports whether a new list ascends, keeps the group's blocks, and adds only such as can be lent. Other
// lists would move inodes and accounts between groups.
func extendsBlocks(has, got []uint32) bool {
	least := uint32(route.FirstLent)
	for _, b := range got {
		if b < least || b > route.LastLent {
			return false
		}
		least = b + 1
	}
	return !slices.ContainsFunc(has, func(b uint32) bool { return !slices.Contains(got, b) })
}

// followReturns is like again, if the first group has seen the target register again.
func (q *queue) followReturns(t *Tx, id rfs.TargetID, returns uint32) {
	if q.cursors[id].Returns != returns {
		q.putCursor(t, id, PurgeCursor{q.passedByAll(), returns})
		t.effects.Queued = t.effects.Queued || q.length > 0
	}
}

// replace makes the given limits the only ones. Those that stay the same keep their messages, and so their tokens.
func (rs *rates) replace(t *Tx, all []*metapb.RateLimit) {
	old := maps.Clone(rs.now.Load().Of)
	for _, x := range all {
		if !proto.Equal(x, old[limitKey(x)]) {
			rs.put(t, x)
		}
		delete(old, limitKey(x))
	}
	for _, x := range (&RateLimits{old}).All() {
		rs.put(t, &metapb.RateLimit{Job: x.GetJob(), Uid: x.GetUid()})
	}
}

// isEmpty reports whether the group has no inode but its root, and owes nothing to targets or to other groups.
func (s *Machine) isEmpty() bool {
	hasDirBranch := slices.ContainsFunc(slices.Collect(maps.Keys(s.accounts.loans.of)), func(id rfs.InodeID) bool { return !attr.IsOwner(id) })
	return s.cluster.counters.Inodes <= 1 && s.queue.length == 0 && len(s.intents.all) == 0 && !hasDirBranch
}

// IsEmpty reports whether a further group could close.
func (s groupView) IsEmpty() bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.isEmpty()
}

// Report returns the part of a further group's report that the state knows. Joined has all its sessions.
func (s groupView) Report() *grouppb.Report {
	s.mu.RLock()
	defer s.mu.RUnlock()
	r := &grouppb.Report{Self: s.cluster.groups.self, Inodes: s.cluster.counters.Inodes, Returns: s.queue.returns(), StockKeep: s.stock.keep()}
	r.Bounds = s.policies.bounds()
	for _, m := range s.cluster.members.Members {
		r.Replicas = append(r.Replicas, attr.AddrToPB(m.Addr))
	}
	for id := range s.sessions.live {
		r.Joined = append(r.Joined, uint32(id))
	}
	return r
}
