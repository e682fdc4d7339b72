package member

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"rfs"
	"rfs/internal/mountapi/swarm"
	"rfs/internal/tree/merkle"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// choice is how many of a peer's oldest offers a member chooses from. So the swarm works through the plan in
	// order, and serves most bundles from memory.
	choice = 64
	// pullTime is the timeout of a pull. It matters only if no other peer offers the bundle.
	pullTime = time.Minute
)

// A source is a peer that a member pulls from.
type source struct {
	conn   transport.Conn
	cursor uint32   // how many bundles it has announced
	offers []uint32 // the announced bundles that were missing here; oldest first
}

// A cacheError is a failure of the local cache, and is fatal for the member. Any other error of a pull is blamed on
// the peer.
type cacheError struct{ error }

// lane pulls from one waiting peer after the other. A peer that was slow or silent gets another turn later, and one
// that sent wrong data gets none.
func (m *Member) lane(ctx context.Context, waiting chan swarm.Peer) error {
	for ctx.Err() == nil {
		var p swarm.Peer
		select {
		case p = <-waiting:
		case <-ctx.Done():
			return nil
		}
		err := m.pullFrom(ctx, p)
		switch _, own := errors.AsType[cacheError](err); {
		case own:
			return err
		case errors.Is(err, errWrong):
			m.complain(p, swarm.Lies)
			continue
		case errors.Is(err, errOvertaken):
			m.complain(p, swarm.Slow)
		case ctx.Err() == nil:
			m.complain(p, swarm.Silent)
		}
		time.AfterFunc(swarm.Silence, func() { waiting <- p }) // the channel can hold all peers
	}
	return nil
}

func (m *Member) complain(p swarm.Peer, f swarm.Fault) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if c := (swarm.Complaint{Node: p.Node, Fault: f}); !slices.Contains(m.status.Complaints, c) {
		m.status.Complaints = append(m.status.Complaints, c)
	}
}

// pullFrom pulls the bundles of a peer until something fails.
func (m *Member) pullFrom(ctx context.Context, p swarm.Peer) error {
	conn, err := m.dial(ctx, p.Addr)
	if err != nil {
		return err
	}
	defer conn.Close()
	s := &source{conn: conn}
	m.mu.Lock()
	m.peers++
	m.mu.Unlock()
	defer m.forget(s)
	for busy := true; err == nil; {
		if err = m.listen(ctx, s, !busy); err == nil {
			busy, err = m.pullOne(ctx, s)
		}
	}
	return err
}

// forget withdraws the offers of a source that is no longer used.
func (m *Member) forget(s *source) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.peers--
	for _, i := range s.offers {
		m.bundles[i].offers--
	}
}

// listen asks a source for its new bundles. If wait is set, the source delays its reply until it has one, for up to a
// tick.
func (m *Member) listen(ctx context.Context, s *source, wait bool) error {
	request := append(about(askHave, s.cursor), 0)
	if wait {
		request[5] = 1
	}
	b, err := call(ctx, s.conn, request)
	if err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, i := range decodeNumbers(b) {
		if s.cursor++; int(i) >= len(m.bundles) || int(s.cursor) > len(m.bundles) {
			return errWrong
		}
		if m.bundles[i].table == nil {
			s.offers = append(s.offers, i)
			m.bundles[i].offers++
		}
	}
	return nil
}

// pullOne pulls a bundle, and reports whether the source had one to offer.
func (m *Member) pullOne(ctx context.Context, s *source) (bool, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	a := m.choose(s, cancel)
	if a == nil {
		return false, nil
	}
	t, found, err := m.pull(ctx, s, a.bundle)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.finish(a, t, found) {
		m.fed, m.typical = time.Now(), m.typical+(time.Since(a.began)-m.typical)/8
	}
	switch {
	case err == nil || errors.Is(err, errWrong):
	case errors.Is(context.Cause(ctx), errNeedless):
		err = nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.Is(err, rfs.ErrNotFound): // the peer's cache has lost a piece
		s.offers, err = slices.DeleteFunc(s.offers, func(i uint32) bool { return i == a.bundle }), nil
		m.bundles[a.bundle].offers--
	}
	return true, err
}

// choose picks the rarest of the source's bundles, and starts an attempt for it. Each member breaks ties differently,
// so that members soon have bundles to exchange.
func (m *Member) choose(s *source, cancel context.CancelCauseFunc) *attempt {
	m.mu.Lock()
	defer m.mu.Unlock()
	var lacking []uint32
	seen := 0
	for ; seen < len(s.offers) && len(lacking) < choice; seen++ {
		if i := s.offers[seen]; m.bundles[i].table == nil {
			lacking = append(lacking, i)
		}
	}
	s.offers = s.offers[seen-len(lacking):] // drop bundles that have arrived, without moving the rest of the slice
	copy(s.offers, lacking)
	best, least := uint32(0), uint64(1<<64-1)
	for _, i := range lacking {
		if rank := uint64(m.bundles[i].offers)<<32 | rand.NewPCG(uint64(m.cfg.Node), uint64(i)).Uint64()>>32; rank < least && !m.isComing(i) {
			best, least = i, rank
		}
	}
	if least == 1<<64-1 {
		return nil
	}
	a := &attempt{best, time.Now(), cancel}
	m.attempts = append(m.attempts, a)
	return a
}

// pull fetches a bundle from a source, verifies it, and stores it. If all its pieces are already cached, pull skips
// the transfer and returns their size as found.
func (m *Member) pull(ctx context.Context, s *source, i uint32) (_ table, found int64, _ error) {
	b, err := call(ctx, s.conn, about(askTable, i))
	if err != nil {
		return nil, 0, err
	}
	t := table(b)
	if !t.isWellFormed() || !m.cfg.verify(m.key, t.sealRequest(i), t.signature()) {
		return nil, 0, errWrong
	}
	if !slices.ContainsFunc(t.pieces(), func(p Piece) bool { return !m.cfg.Cache.Keep(ctx, p.Piece) }) {
		return t, int64(t.size()), nil
	}
	buf, err := m.cfg.In.Get(ctx, t.size())
	if err != nil {
		return nil, 0, err
	}
	defer buf.Release()
	limited, cancel := context.WithTimeout(ctx, pullTime)
	defer cancel()
	r, err := s.conn.Call(limited, wire.OpSwarm, about(askBytes, i), nil, buf)
	if err := failure(r, err); err != nil {
		return nil, 0, err
	}
	if err := m.store(ctx, t, buf.Bytes()[:r.Pushed]); err != nil {
		return nil, 0, err
	}
	return t, 0, nil
}

// store checks each piece of a bundle against its leaf, and gives it to the cache.
func (m *Member) store(ctx context.Context, t table, b []byte) error {
	for _, p := range t.pieces() {
		if len(b) < p.Size || merkle.Leaf(b[:p.Size]) != p.Leaf {
			return errWrong
		}
		if err := m.cfg.Cache.Write(ctx, p.Piece, b[:p.Size]); err != nil {
			return cmp.Or(ctx.Err(), error(cacheError{err}))
		}
		b = b[p.Size:]
	}
	return nil
}
