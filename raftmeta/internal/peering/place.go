package peering

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// Place adds to a command that makes a directory in which group it is born, or which groups could take it. It returns a
// refusal if the command names a group that takes none.
func (p *Peers) Place(ctx context.Context, cmd *metapb.Command) *metapb.Response {
	job, dir := cmd.GetCreateJob(), cmd.GetMknod()
	var birth **metapb.Birth
	switch {
	case job != nil:
		birth = &job.Birth
	case dir.GetMode()&attr.TypeMask == attr.TypeDir:
		birth = &dir.Birth
	default:
		return nil
	}
	b := *birth
	if b == nil {
		b = new(metapb.Birth)
	}
	beside := rfs.InodeID(b.GetBeside())
	if beside != 0 && b.Group == nil && !b.GetSpread() {
		*birth = nil
	}
	switch b.Loads, b.Beside = nil, 0; {
	case b.GetGroup() != 0:
		return p.checkGroup(ctx, cmd, b.GetGroup())
	case !p.view.Standing().Several:
		*birth = nil // there is nothing to spread over
	case b.Group != nil:
	case job != nil:
		b.Loads, *birth = p.openGroups(), b
	case p.view.IsSpread(rfs.InodeID(dir.GetParent())) && !bytes.HasPrefix(dir.GetName(), []byte(attr.UploadPrefix)):
		group, ok := p.groupBeside(ctx, beside)
		if !ok {
			group = p.spreader.groupOf(rfs.InodeID(dir.GetParent()), cmd.GetSession(), p.spreadOver())
		}
		b.Group, *birth = &group, b
	}
	return nil
}

// groupBeside returns the group of a client's earlier directory, if there is one and its group is active. The
// client also keeps a group that is down, since an election there must not separate its directories for good.
func (p *Peers) groupBeside(ctx context.Context, dir rfs.InodeID) (group uint32, ok bool) {
	if dir == 0 {
		return 0, false
	}
	table := p.groups.Table()
	if p.Number == 0 || route.GroupIn(table, dir) == 0 { // a new leader may not have heard from the first group yet
		ctx, cancel := context.WithTimeout(ctx, callTime/2)
		defer cancel()
		table, _ = p.fetchTable(ctx) // without a table the client is dealt anew
	}
	group = route.GroupIn(table, dir)
	return group, group == 0 && p.Number == 0 || table.Find(group).GetState() == grouppb.Group_ACTIVE
}

func (p *Peers) checkGroup(ctx context.Context, cmd *metapb.Command, number uint32) *metapb.Response {
	if k := (state.RequestID{Nonce: cmd.GetNonce(), Seq: cmd.GetSeq()}); p.State.IsAwaiting(k) || p.State.Answered(k) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, callTime/2)
	defer cancel()
	table, err := p.groups.Refresh(ctx)
	switch g := table.Find(number); {
	case g.GetState() == grouppb.Group_ACTIVE: // while the first group has no leader, the last table will do
		return nil
	case err != nil:
		_ = pause.Await(ctx, nil) // so that the client does not ask again at once
		return &metapb.Response{Pending: true}
	case g == nil || g.GetState() == grouppb.Group_REMOVED:
		return metapb.Refuse(wire.StatusInvalid, "there is no metadata group %d: `rfs meta group ls` lists them", number)
	}
	return metapb.Refuse(wire.StatusInvalid, "metadata group %d takes no directories: see `rfs meta group ls`", number)
}

// spreadOver returns the groups for the directories in a spread one. Only its own directories lead to the first group.
func (p *Peers) spreadOver() []uint32 {
	if p.follower != nil {
		if live := p.follower.live.Load(); live != nil && len(*live) > 0 {
			return *live
		}
		return []uint32{p.Number}
	}
	var groups []uint32
	for _, x := range p.openGroups() {
		groups = append(groups, x.GetGroup())
	}
	return groups
}

// openGroups is liveGroups with the first group, unless that has no space for names and another has.
func (p *Peers) openGroups() []*metapb.GroupLoad {
	live := p.liveGroups()
	if len(live) > 0 && p.Leader.Crowded() {
		return live
	}
	return slices.Insert(live, 0, &metapb.GroupLoad{Entries: p.load.now(p.Leader)})
}

// A spreader deals the clients of each spread directory out to the groups in turn. A client keeps its group, because
// changes in two groups take a round trip each (session/order.go). A new leader knows only what clients remind it
// of (groupBeside). The zero value is ready.
type spreader struct {
	mu    sync.Mutex
	dealt map[dealt]uint32
	next  map[rfs.InodeID]int
}

type dealt struct {
	dir     rfs.InodeID
	session uint32
}

// maxDealt bounds what a spreader remembers.
const maxDealt = 1 << 17

func (s *spreader) groupOf(dir rfs.InodeID, session uint32, groups []uint32) uint32 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.dealt == nil || len(s.dealt) >= maxDealt {
		s.dealt, s.next = map[dealt]uint32{}, map[rfs.InodeID]int{}
	}
	group, ok := s.dealt[dealt{dir, session}]
	if ok && slices.Contains(groups, group) {
		return group
	}
	turn, known := s.next[dir]
	if !known { // each directory begins with another group, so that small jobs spread, too
		turn = len(s.next)
	}
	group, s.next[dir] = groups[turn%len(groups)], turn+1
	s.dealt[dealt{dir, session}] = group
	return group
}
