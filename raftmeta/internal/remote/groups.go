package remote

import (
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// ErrGroupRemoved is the answer in place of a group that an administrator has removed. Its inodes are gone.
var ErrGroupRemoved = metapb.Error(wire.OpMeta, wire.StatusStale, &metapb.Response{Detail: "its metadata group has been removed"})

// lookUpEvery is how often a client looks for other replicas of a group that does not answer.
const lookUpEvery = 5 * time.Second

// AddrsOf returns the addresses of a group's replicas, the preferred leader first.
func AddrsOf(g *grouppb.Group) (all []transport.Addr) {
	for _, p := range g.GetReplicas() {
		if a := attr.AddrFromPB(p); attr.SameAddr(a, attr.AddrFromPB(g.GetPreferred())) {
			all = slices.Insert(all, 0, a)
		} else {
			all = append(all, a)
		}
	}
	return all
}

// Table asks the first group for the table of groups. A leader of an earlier release has an empty one.
func (s *Service) Table(ctx context.Context) (*grouppb.Table, error) {
	table := new(grouppb.Table)
	rep, err := s.first.Query(ctx, &metapb.Query{Op: &metapb.Query_GetGroups{GetGroups: &metapb.GetGroups{}}}, 0)
	if IsAnswer(err) && !errors.Is(err, rfs.ErrSessionLost) {
		if m, mapErr := s.RefreshMap(ctx); mapErr == nil && !m.Has(withGroups) {
			return table, nil
		}
	}
	if err != nil {
		return nil, err
	}
	return table, proto.Unmarshal(rep.GetGroup(), table)
}

// join calls Config.Join. It also stops all requests to a group that is known to be removed.
func (s *Service) join(ctx context.Context, session uint32) error {
	if s.cfg.Group == 0 {
		return nil
	}
	s.mu.Lock()
	removed := s.removed
	s.mu.Unlock()
	switch {
	case removed:
		return ErrGroupRemoved
	case session == 0 || s.cfg.Join == nil:
		return nil
	}
	return s.cfg.Join(ctx, rfs.SessionID(session))
}

// heard returns Request.Heard. A further group takes the cluster's version from the first one, so the client can know it
// earlier.
func (s *Service) heard() uint32 {
	if m := s.CachedMap(); m != nil && s.cfg.Group != 0 {
		return uint32(m.Version)
	}
	return 0
}

// SetRemoved makes all later requests fail with ErrGroupRemoved.
func (s *Service) SetRemoved() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.removed = true
}

// lookUp is called when no replica has answered. It adds the replicas that the table names by now, and fails if the
// group has been removed.
func (s *Service) lookUp(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cfg.Table != nil && time.Since(s.lookedUp) > lookUpEvery {
		s.lookedUp = time.Now()
		s.mu.Unlock()
		ctx, cancel := context.WithTimeout(ctx, LastPause)
		table, _ := s.cfg.Table(ctx) // the first group may be down, too
		cancel()
		s.mu.Lock()
		g := table.Find(s.cfg.Group)
		s.removed = s.removed || g.GetState() == grouppb.Group_REMOVED
		for _, a := range AddrsOf(g) {
			if !slices.ContainsFunc(s.peers, func(p *Peer) bool { return attr.SameAddr(p.Addr, a) }) {
				s.peers = append(s.peers, &Peer{Addr: a})
			}
		}
	}
	if s.removed {
		return ErrGroupRemoved
	}
	return nil
}
