package member

import (
	"context"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// mostNews is how many bundles one answer announces.
const mostNews = 1024

// ServeRPC answers the other members. Requests can name only bundles of the plan, so peers cannot read anything else
// in the cache.
func (m *Member) ServeRPC(ctx context.Context, r transport.Request) {
	status, reply := wire.StatusBadRequest, []byte(nil)
	switch h := r.Header(); {
	case r.Op() != wire.OpSwarm:
		status = wire.StatusUnknownOp
	case len(h) >= 1 && h[0] >= askPlan && h[0] <= askSeal && m.tracker != nil:
		status, reply = m.tracker.answer(ctx, h)
	case len(h) >= 6 && h[0] == askHave:
		status, reply = wire.StatusOK, m.news(ctx, int(le.Uint32(h[1:])), h[5] != 0)
	case len(h) >= 5 && (h[0] == askTable || h[0] == askBytes):
		t := m.offer(le.Uint32(h[1:]))
		switch {
		case t == nil:
			status = wire.StatusNotFound
		case h[0] == askTable:
			status, reply = wire.StatusOK, t
		case t.size() > 0 && t.size() <= r.CapLen():
			m.push(ctx, r, t)
			return
		}
	}
	_ = r.Reply(status, reply, nil, 0) // fails only if the peer is gone
}

// news returns the encoded numbers of the bundles in m.log, starting at cursor.
func (m *Member) news(ctx context.Context, cursor int, wait bool) []byte {
	m.mu.Lock()
	defer m.mu.Unlock()
	for end := time.Now().Add(tick); wait && len(m.log) <= cursor && time.Now().Before(end) && ctx.Err() == nil; {
		m.await(ctx, m.changed)
	}
	news := m.log[min(cursor, len(m.log)):]
	return appendNumbers(nil, news[:min(len(news), mostNews)])
}

// offer returns the table of a bundle for which a peer asks, or nil.
func (m *Member) offer(i uint32) table {
	m.mu.Lock()
	defer m.mu.Unlock()
	if int(i) >= len(m.bundles) {
		return nil
	}
	b := &m.bundles[i]
	if b.unsent {
		b.unsent = false
		m.unsent--
		m.wake()
	}
	return b.table
}

// push answers with the bytes of a bundle.
func (m *Member) push(ctx context.Context, r transport.Request, t table) {
	buf, err := m.cfg.Out.Get(ctx, t.size())
	if err != nil {
		_ = r.Reply(wire.StatusUnavailable, nil, nil, 0) // the peer has given up
		return
	}
	defer buf.Release()
	b := buf.Bytes()
	for _, p := range t.pieces() {
		if !m.cfg.Cache.Read(ctx, p.Piece, b[:p.Size]) {
			_ = r.Reply(wire.StatusNotFound, nil, nil, 0) // fails only if the peer is gone
			return
		}
		b = b[p.Size:]
	}
	_ = r.Reply(wire.StatusOK, nil, buf, t.size()) // fails only if the peer is gone
}
