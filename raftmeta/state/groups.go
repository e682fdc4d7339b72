package state

import (
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/groupstate"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// groups says which Raft group this is, and which inode numbers it may use (package route). The first group also has
// the table of all others. Both messages are replaced and never changed, so readers may keep them.
type groups struct {
	self  *grouppb.Self  // nil in the first group
	table *grouppb.Table // nil in the further groups, and until the first of them is added
}

func (gs *groups) load(r reader) error {
	*gs = groups{}
	return r.loadAll(loader{kSelf, func(_, v []byte) error {
		gs.self = new(grouppb.Self)
		return decodeMessage(v, gs.self)
	}}, loader{kGroups, func(_, v []byte) error {
		gs.table = new(grouppb.Table)
		return decodeMessage(v, gs.table)
	}})
}

// InitialStateOf is InitialState for the group that m describes.
func InitialStateOf(b *pebble.Batch, half byte, m *metapb.Init) error {
	var self *grouppb.Self
	if len(m.GetGroup()) > 0 {
		self = new(grouppb.Self)
		if proto.Unmarshal(m.GetGroup(), self) != nil || self.GetNumber() == 0 || len(self.GetBlocks()) == 0 {
			return codec.ErrValue
		}
	}
	return initialState(b, half, attr.UUIDFrom(m.GetCluster()), attr.VersionFrom(m.GetVersion()), attr.MembersFromPB(m.GetMembers()), m.GetTime(), self)
}

func (gs *groups) number() uint32 { return gs.self.GetNumber() }

// several reports whether the cluster has, or had, further groups.
func (gs *groups) several() bool { return gs.self != nil || gs.table != nil }

// owns reports whether an inode or an account is this group's.
func (gs *groups) owns(ino rfs.InodeID) bool {
	if gs.self != nil {
		return slices.Contains(gs.self.GetBlocks(), route.BlockOf(ino))
	}
	return route.GroupIn(gs.table, ino) == 0
}

// ownFrom returns the first of n numbers from next on that this group may hand out. With several groups they lie in one
// block. A further group without such a block gets a number that is not its own, so its leader looks at Standing first.
func (gs *groups) ownFrom(next, n uint64) uint64 {
	if gs.self == nil && gs.table == nil {
		return next
	}
	if (next+n)/route.BlockSize != next/route.BlockSize {
		next = gs.skipLent((next + n) / route.BlockSize * route.BlockSize)
	}
	for _, block := range gs.self.GetBlocks() {
		if uint64(block) >= next/route.BlockSize {
			return uint64(block)*route.BlockSize + next%route.BlockSize
		}
	}
	return next
}

// skipLent moves a number of the first group past the blocks that may have been lent.
func (gs *groups) skipLent(next uint64) uint64 {
	if block := next / route.BlockSize; block >= route.FirstLent && block < uint64(gs.table.GetNextBlock()) {
		return uint64(gs.table.GetNextBlock())*route.BlockSize + next%route.BlockSize
	}
	return next
}

// leap is a part of Machine.Leap. It returns the number with which the group goes on instead of next.
func (gs *groups) leap(t *Tx, next uint64) uint64 {
	if gs.table != nil {
		// Groups that were added or got a block since then say so in their next reports, unless they are lost.
		table := proto.CloneOf(gs.table)
		table.Version += 1 << 32
		table.LastNumber += route.MaxGroups
		table.NextBlock += uint32(len(table.GetGroups())) + route.MaxGroups
		gs.putTable(t, table)
	}
	return gs.skipLent(next + numberLeap)
}

// noteRecovery makes a further group tell the first one of its recovery. The time makes the number differ also if
// the same backup was restored before. If it is then too low, the group raises it before it serves.
func (gs *groups) noteRecovery(t *Tx, now time.Time) {
	self := proto.CloneOf(gs.self)
	const spread = 1 << 12 // for a backup whose number is ahead of the clock
	seconds := uint32(now.Unix())
	self.Recoveries, self.Serves = max(self.GetRecoveries()+1+seconds%spread, seconds), false
	gs.putSelf(t, self)
}

func (gs *groups) putSelf(t *Tx, self *grouppb.Self) {
	gs.self, t.effects.Groups = self, true
	t.setMessage(keyOf(t.half, kSelf), self)
}

func (gs *groups) putTable(t *Tx, table *grouppb.Table) {
	table.Version++
	gs.table, t.effects.Groups = table, true
	t.setMessage(keyOf(t.half, kGroups), table)
}

// stepGroup carries out a command about groups.
func (s *Machine) stepGroup(t *Tx, wrapped *metapb.GroupCommand) *metapb.Response {
	cmd := new(grouppb.Command)
	if err := proto.Unmarshal(wrapped.GetOp(), cmd); err != nil {
		return metapb.Refuse(wire.StatusBadRequest, "%v", err)
	}
	switch op := cmd.GetOp().(type) {
	case *grouppb.Command_Finish:
		return s.finish(t, op.Finish)
	case *grouppb.Command_Lend:
		return s.lend(t, op.Lend)
	case *grouppb.Command_KeepPacks:
		return s.packs.promisePacks(t, op.KeepPacks)
	case *grouppb.Command_ReleasePacks:
		return s.packs.releasePacks(t, op.ReleasePacks)
	case *grouppb.Command_Exhausted:
		s.accounts.exhaust(t, op.Exhausted)
		return &metapb.Response{}
	}
	if s.cluster.groups.self != nil {
		return s.stepFurther(t, cmd)
	}
	return s.stepFirst(t, cmd)
}

// Groups returns a value that only rfs itself can use: see package groupstate.
func (s *Machine) Groups() any { return groupstate.View(groupView{s}) }

// groupView has the methods with which a leader deals with other groups.
type groupView struct{ *Machine }

// Standing returns the present Standing.
func (s groupView) Standing() groupstate.Standing {
	s.mu.RLock()
	defer s.mu.RUnlock()
	gs := &s.cluster.groups
	st := groupstate.Standing{Self: gs.self, Several: gs.several()}
	next := gs.ownFrom(s.cluster.counters.NextInode, 0)
	for _, block := range gs.self.GetBlocks() {
		if end := (uint64(block) + 1) * route.BlockSize; end > next {
			st.NumbersLeft += min(end-next, route.BlockSize)
		}
	}
	return st
}
