package state

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// This file has the first group's side of the further ones. Its table lists each in one of these states:
//
//	add -> NEW -- it follows --> ACTIVE -- drain --> DRAINING -- it is empty --> CLOSED -- rm --> REMOVED
//
// A group whose replicas are all lost can be removed in any state. Its borders are then stubs without tops, and tops
// without stubs, which a check of the whole state repairs.

func (s *Machine) stepFirst(t *Tx, cmd *grouppb.Command) *metapb.Response {
	gs := &s.cluster.groups
	table := cmp.Or(proto.CloneOf(gs.table), new(grouppb.Table))
	var no *metapb.Response
	switch op := cmd.GetOp().(type) {
	case *grouppb.Command_Add:
		no = s.cluster.addGroup(table, op.Add)
	case *grouppb.Command_Drain:
		no = drainGroup(table, op.Drain)
	case *grouppb.Command_Remove:
		no = s.removeGroup(t, table, op.Remove, false)
	case *grouppb.Command_RemoveLost:
		no = s.removeGroup(t, table, op.RemoveLost, true)
	case *grouppb.Command_Reported:
		self := op.Reported.GetSelf()
		recovered := self.GetRecoveries() > table.Find(self.GetNumber()).GetRecoveries()
		if no = s.cluster.noteReport(table, op.Reported); no == nil && recovered {
			s.recoverMap(t) // the targets forget their deletions, since the group may have these files again
		}
	case *grouppb.Command_Deliver:
		if op.Deliver.GetIntent().GetNotice() == nil {
			return metapb.Refuse(wire.StatusInvalid, "the first group has no tops")
		}
		return s.borders.deliver(t, op.Deliver)
	case *grouppb.Command_RemovePool:
		return s.stepRemoval(t, op.RemovePool)
	case *grouppb.Command_AdoptTop:
		return s.borders.adopt(t, op.AdoptTop)
	default:
		no = metapb.Refuse(wire.StatusUnknownOp, "a command that the first group does not know")
	}
	if no != nil {
		return no
	}
	gs.putTable(t, table)
	return grouppb.Answer(table)
}

func (c *cluster) addGroup(table *grouppb.Table, op *grouppb.Group) *metapb.Response {
	others := slices.DeleteFunc(slices.Clone(table.GetGroups()), func(g *grouppb.Group) bool { return g.GetState() == grouppb.Group_REMOVED })
	switch {
	case len(op.GetReplicas()) == 0:
		return metapb.Refuse(wire.StatusInvalid, "a group without replicas")
	case len(others)+1 >= route.MaxGroups:
		return metapb.Refuse(wire.StatusNoSpace, "the cluster has %d metadata groups, which is the most", route.MaxGroups)
	}
	if table.GetNextBlock() == 0 {
		// Each recovery from a state without a table may have forgotten groups, whose shards the targets still have.
		const mostSkipped = 32
		table.NextBlock = route.FirstLent + uint32(min(c.counters.NextMember/MemberLeap, mostSkipped))*route.MaxGroups
	}
	table.LastNumber++
	g := &grouppb.Group{Number: table.GetLastNumber(), Replicas: op.GetReplicas(), Preferred: op.GetReplicas()[0]}
	table.Groups = append(table.Groups, g)
	return c.lendBlock(table, g)
}

func (c *cluster) lendBlock(table *grouppb.Table, g *grouppb.Group) *metapb.Response {
	block := max(table.GetNextBlock(), route.BlockOf(rfs.InodeID(c.counters.NextInode))+1, route.FirstLent)
	if block > route.LastLent {
		return metapb.Refuse(wire.StatusNoSpace, "the inode numbers are used up")
	}
	g.Blocks, table.NextBlock = append(g.Blocks, block), block+1
	return nil
}

// further returns the further group that an administrator names, or a refusal.
func further(table *grouppb.Table, number uint32) (*grouppb.Group, *metapb.Response) {
	switch g := table.Find(number); {
	case number == 0:
		return nil, metapb.Refuse(wire.StatusInvalid, "group 0 has the cluster map and the root directory, and stays")
	case g == nil || g.GetState() == grouppb.Group_REMOVED:
		return nil, metapb.Refuse(wire.StatusNotFound, "there is no metadata group %d: `rfs meta group ls` lists them", number)
	default:
		return g, nil
	}
}

func drainGroup(table *grouppb.Table, op *grouppb.Drain) *metapb.Response {
	g, no := further(table, op.GetGroup())
	switch {
	case no != nil:
		return no
	case g.GetState() == grouppb.Group_NEW:
		return metapb.Refuse(wire.StatusInvalid, "group %d has never run, so it can be removed at once", g.GetNumber())
	case op.GetUndo():
		g.State = grouppb.Group_ACTIVE
	case g.GetState() == grouppb.Group_ACTIVE:
		g.State = grouppb.Group_DRAINING
	}
	return nil
}

func (s *Machine) removeGroup(t *Tx, table *grouppb.Table, number uint32, lost bool) *metapb.Response {
	g, no := further(table, number)
	switch {
	case no != nil:
		return no
	case lost:
	case g.GetState() == grouppb.Group_ACTIVE:
		return metapb.Refuse(wire.StatusInvalid, "group %d takes directories: run `rfs meta group drain %[1]d` first", number)
	case g.GetState() == grouppb.Group_DRAINING:
		return metapb.Refuse(wire.StatusNotEmpty, "group %d has directories or removed files, or does not answer: see `rfs meta group ls`", number)
	}
	g.State, g.Replicas, g.Preferred = grouppb.Group_REMOVED, nil, nil
	s.forgetGroup(t, number)
	return nil
}

// noteReport stores in the table what a group says of itself. The table lacks the group, or some of its blocks, if the
// first group has gone on from an older state.
func (c *cluster) noteReport(table *grouppb.Table, r *grouppb.Report) *metapb.Response {
	self := r.GetSelf()
	g := table.Find(self.GetNumber())
	switch {
	case self.GetNumber() == 0 || len(self.GetBlocks()) == 0:
		return metapb.Refused(wire.StatusInvalid)
	case g.GetState() == grouppb.Group_REMOVED:
		return nil
	case g == nil:
		g = &grouppb.Group{Number: self.GetNumber(), State: grouppb.Group_ACTIVE}
		table.Groups, table.LastNumber = append(table.Groups, g), max(table.GetLastNumber(), g.GetNumber())
		slices.SortFunc(table.Groups, func(a, b *grouppb.Group) int { return cmp.Compare(a.GetNumber(), b.GetNumber()) })
	}
	for _, block := range self.GetBlocks() {
		switch other := route.GroupIn(table, rfs.InodeID(block)*route.BlockSize); other {
		case g.GetNumber():
		case 0:
			g.Blocks, table.NextBlock = append(g.Blocks, block), max(table.GetNextBlock(), block+1)
			slices.Sort(g.Blocks)
		default:
			return metapb.Refuse(wire.StatusExist, "groups %d and %d have the same inode numbers: restore both from one backup", g.GetNumber(), other)
		}
	}
	// A recovered group may have used the blocks that it has forgotten.
	needsUnused := c.has(placement.Version9) && !self.GetServes() && self.GetRecoveries() > g.GetRecoveries()
	g.Replicas, g.Recoveries = r.GetReplicas(), max(g.GetRecoveries(), self.GetRecoveries())
	g.Preferred = preferredOf(table, g)
	switch state := g.GetState(); {
	case state == grouppb.Group_NEW && self.GetServes():
		g.State = grouppb.Group_ACTIVE
	case state == grouppb.Group_DRAINING && self.GetClosed() && r.GetTableVersion() == table.GetVersion():
		g.State = grouppb.Group_CLOSED
	case state == grouppb.Group_CLOSED && !self.GetClosed() && c.has(placement.Version9): // one of the two was restored
		g.State = grouppb.Group_DRAINING
	}
	if needsUnused || r.GetWantsBlock() && len(self.GetBlocks()) == len(g.GetBlocks()) {
		return c.lendBlock(table, g)
	}
	return nil
}

// preferredOf returns the replica that should lead a group. If the present one has left, it is that whose host should lead
// the fewest groups.
func preferredOf(table *grouppb.Table, g *grouppb.Group) *metapb.Addr {
	same := func(a, b *metapb.Addr) bool { return attr.SameAddr(attr.AddrFromPB(a), attr.AddrFromPB(b)) }
	if len(g.GetReplicas()) == 0 || slices.ContainsFunc(g.GetReplicas(), func(a *metapb.Addr) bool { return same(a, g.GetPreferred()) }) {
		return g.GetPreferred()
	}
	leads := map[string]int{}
	for _, other := range table.GetGroups() {
		leads[other.GetPreferred().GetAddress()]++
	}
	return slices.MinFunc(g.GetReplicas(), func(a, b *metapb.Addr) int { return cmp.Compare(leads[a.GetAddress()], leads[b.GetAddress()]) })
}

// IsNews reports whether the table has to store something of a report.
func (s groupView) IsNews(r *grouppb.Report) bool {
	s.mu.RLock()
	defer s.mu.RUnlock()
	table := cmp.Or(proto.CloneOf(s.cluster.groups.table), new(grouppb.Table))
	return s.cluster.noteReport(table, r) != nil || !proto.Equal(table, s.cluster.groups.table)
}

// Table returns the first group's table. The caller must not change its groups.
func (s groupView) Table() *grouppb.Table {
	s.mu.RLock()
	defer s.mu.RUnlock()
	t := s.cluster.groups.table
	return &grouppb.Table{
		Version: t.GetVersion(), Groups: t.GetGroups(), LastNumber: t.GetLastNumber(), NextBlock: t.GetNextBlock(),
		FirstBlock: route.BlockOf(rfs.InodeID(s.cluster.counters.NextInode)),
	}
}

// TableVersion returns the version of the table, or 0 if this group has none.
func (s groupView) TableVersion() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.cluster.groups.table.GetVersion()
}

// NewsFor returns the part of the answer to a report that the state knows. All targets refuse the sessions whose ends
// have numbers below fenced, and only these count as ended.
func (s groupView) NewsFor(r *grouppb.Report, fenced uint32) *grouppb.News {
	s.mu.RLock()
	defer s.mu.RUnlock()
	news := &grouppb.News{MapEpoch: uint32(s.cluster.cmap.Epoch), Followed: &grouppb.Followed{}}
	news.Ended, news.EndedCursor = s.sessions.endedFor(r, fenced)
	if s.queue.returns() != r.GetReturns() {
		for _, x := range s.cluster.cmap.Targets {
			news.Followed.Returns = append(news.Followed.Returns, &metapb.Cursor{Target: x.ID[:], Returns: s.queue.cursors[x.ID].Returns})
		}
	}
	if keep := s.stock.keepIn(r.GetSelf().GetNumber()); keep != r.GetStockKeep() {
		news.Followed.StockKeep = &keep
	}
	if bounds := s.policies.bounds(); !proto.Equal(bounds, r.GetBounds()) {
		news.Followed.Bounds = bounds
	}
	if limited := s.accounts.owners.limited; limited != r.GetSelf().GetOwnersLimited() {
		news.Followed.Owners = &grouppb.OwnerLimits{Index: limited}
		for id, a := range s.accounts.byID {
			if attr.IsOwner(id) && a.limit != (attr.Quota{}) {
				news.Followed.Owners.All = append(news.Followed.Owners.All, &metapb.Quota{Account: uint64(id), Limit: attr.QuotaToPB(a.limit)})
			}
		}
	}
	return news
}

// endedFor returns News.ended and News.ended_cursor. mu is held.
func (ss *sessions) endedFor(r *grouppb.Report, fenced uint32) (ended []uint32, cursor uint32) {
	since, next := r.GetEndedSince(), ss.cluster.counters.nextEnded
	first := ss.firstEnded()
	cursor = max(min(fenced, next), since) // a new leader knows of no fences yet
	if cursor < first || since != 0 && (since < first || since > next) {
		return nil, 0
	}
	for n := cmp.Or(since, cursor); n < cursor; n++ {
		ended = append(ended, uint32(ss.ended[n]))
	}
	later := map[rfs.SessionID]bool{} // a later answer will have these
	for n := cursor; n < next; n++ {
		later[ss.ended[n]] = true
	}
	for _, id := range r.GetJoined() {
		if ss.live[rfs.SessionID(id)] == nil && !later[rfs.SessionID(id)] {
			ended = append(ended, id)
		}
	}
	return ended, cursor
}

// returns adds up how often the targets were registered again. mu is held.
func (q *queue) returns() (sum uint64) {
	for i := range q.cluster.cmap.Targets {
		sum += uint64(q.cursors[q.cluster.cmap.Targets[i].ID].Returns)
	}
	return sum
}
