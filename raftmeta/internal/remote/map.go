package remote

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// mapCache holds the newest cluster map that the client has seen.
type mapCache struct {
	atomic.Pointer[placement.Map]
	one chan struct{} // capacity 1: one caller fetches at a time

	near uint64 // selects the replica for maps and the follower for queries; Service.mu guards it
}

// put caches n unless the cached map is newer, and returns the cached map.
func (m *mapCache) put(n *placement.Map) *placement.Map {
	for old := m.Load(); (old == nil || old.Epoch <= n.Epoch) && !m.CompareAndSwap(old, n); {
		old = m.Load()
	}
	return m.Load()
}

// Map returns a cluster map of epoch min or newer. If the cached one is older, it asks the service, and waits until
// there is one.
func (s *Service) Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error) {
	s = s.first
	if m := s.maps.Load(); m != nil && m.Epoch >= min {
		return m, nil
	}
	select {
	case s.maps.one <- struct{}{}:
		defer func() { <-s.maps.one }()
	case <-ctx.Done():
		return nil, fmt.Errorf("metadata: cluster map of epoch %d: %w", min, ctx.Err())
	}
	if m := s.maps.Load(); m != nil && m.Epoch >= min {
		return m, nil // fetched meanwhile
	}
	return s.fetchMap(ctx, min)
}

// RefreshMap asks for the newest map, whatever is cached.
func (s *Service) RefreshMap(ctx context.Context) (*placement.Map, error) {
	return s.first.fetchMap(ctx, 0)
}

// CachedMap returns the newest map that the client has, or nil.
func (s *Service) CachedMap() *placement.Map { return s.first.maps.Load() }

// fetchMap updates the cached map by fetching only the difference. If no difference is available, or it cannot be
// applied, fetchMap reads the whole map.
//
// A client fetches its first map from any replica, which spreads the load when all clients of a site start at once.
// That map may be stale, but the leader then has to send only the difference.
func (s *Service) fetchMap(ctx context.Context, min rfs.Epoch) (*placement.Map, error) {
	old := s.maps.Load()
	if old == nil {
		old, _ = s.readMap(ctx, nil, &metapb.GetMap{Min: 1}, s.askNear)
	}
	if old != nil && min > 0 && old.Epoch >= min {
		return s.maps.put(old), nil
	}
	q := &metapb.GetMap{Min: uint32(min)}
	if old != nil && old.Has(withMapDifferences) {
		q.Have = uint32(old.Epoch)
	}
	m, err := s.readMap(ctx, old, q, s.askMap)
	if err != nil {
		return nil, fmt.Errorf("cluster map of epoch %d: %w", min, err)
	}
	return s.maps.put(m), nil
}

// readMap reads a difference from the map old, or the whole encoded map piece by piece. It starts again if the map
// changes meanwhile.
func (s *Service) readMap(ctx context.Context, old *placement.Map, q *metapb.GetMap, ask func(context.Context, *metapb.GetMap) (*metapb.MapChunk, error)) (*placement.Map, error) {
	var body []byte
	for {
		chunk, err := ask(ctx, q)
		if err != nil {
			return nil, err
		}
		if chunk.GetFrom() > 0 {
			m, err := codec.Advance(old, chunk.GetData())
			if err == nil {
				return m, nil
			}
			s.cfg.Log.Warn("difference of the cluster map not taken: fetching the whole map", "epoch", old.Epoch, "err", err)
			q.Have = 0
			continue
		}
		if chunk.GetOffset() == 0 {
			body, q.Of = body[:0], chunk.GetSum()
		}
		body = append(body, chunk.GetData()...)
		if uint64(len(body)) == chunk.GetSize() {
			return codec.DecodeMap(body)
		}
		q.Offset = uint64(len(body))
	}
}

// askMap asks for a difference or a piece of the map. Only the leader knows the newest map. If the client wants the
// difference to a known epoch, it first asks its chosen replica (askNear), which spreads the load of a large site.
func (s *Service) askMap(ctx context.Context, q *metapb.GetMap) (*metapb.MapChunk, error) {
	if q.GetHave() > 0 && q.GetMin() > 0 {
		if chunk, err := s.askNear(ctx, q); err == nil {
			return chunk, nil
		}
	}
	rep, err := s.Query(ctx, mapQuery(q), replyBytesFor(q))
	return rep.GetMap(), err
}

func mapQuery(q *metapb.GetMap) *metapb.Query {
	return &metapb.Query{Op: &metapb.Query_GetMap{GetMap: q}}
}

// differenceBytes is how much memory the client offers for a difference. A longer answer takes a second request.
const differenceBytes = 64 << 10

func replyBytesFor(q *metapb.GetMap) int {
	if q.GetHave() > 0 {
		return differenceBytes
	}
	return codec.MapChunk + 4096
}

var errNotNear = errors.New("the client's replica for maps leads, or has no such map")

// askNear sends one request to the replica that this client has chosen for maps. It fails if that replica does not
// have the map yet, or if it is the leader and the request is for a difference. If the replica does not answer, the
// client chooses another for next time.
func (s *Service) askNear(ctx context.Context, q *metapb.GetMap) (*metapb.MapChunk, error) {
	s.mu.Lock()
	near := s.maps.near
	p := s.peers[near%uint64(len(s.peers))]
	leads := p == s.peers[s.lead]
	s.mu.Unlock()
	if leads && q.GetHave() > 0 { // a new client does not know who leads
		return nil, errNotNear
	}
	rep, err := s.tryMap(ctx, p, q)
	if err != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.maps.near == near {
			s.maps.near++
		}
		return nil, err
	}
	if rep.GetMap() == nil {
		return nil, errNotNear
	}
	return rep.GetMap(), nil
}

// tryMap asks one replica for a map. The dial has a short timeout, so a dead replica costs little time. A request for
// a whole map gets a longer one, because other clients may be fetching theirs too.
func (s *Service) tryMap(ctx context.Context, p *Peer, q *metapb.GetMap) (*metapb.Response, error) {
	dial, dialled := context.WithTimeout(ctx, leastAttempt)
	defer dialled()
	if _, err := p.line.Conn(dial, s.cfg.Transport, p.Addr); err != nil {
		return nil, err
	}
	wait := leastAttempt
	if q.GetHave() == 0 {
		wait = FirstAttempt
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	rep := new(metapb.Response)
	req := &metapb.Request{Kind: &metapb.Request_Query{Query: mapQuery(q)}, Version: uint32(placement.Newest)}
	_, err := s.ask(ctx, p, wire.OpMeta, req, rep, replyBytesFor(q))
	return rep, err
}

// Has reports whether the cluster version in the cached map is at least v.
func (s *Service) Has(v placement.Version) bool {
	m := s.CachedMap()
	return m != nil && m.Has(v)
}
