package member

import (
	"context"
	"crypto/ed25519"
	"errors"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/transport"
)

// mostLacking is how many bundles a claim names.
const mostLacking = 64

// seeder claims bundles and seeds them, until ctx ends or the cache fails.
func (m *Member) seeder(ctx context.Context, tracker transport.Conn) error {
	for ctx.Err() == nil {
		lacking, ok := m.awaitHunger(ctx)
		if !ok {
			continue
		}
		claimed, err := call(ctx, tracker, appendNumbers([]byte{askClaim}, lacking)) // the judge deals with a leader that is dead
		seeds := err == nil && len(claimed) >= 4 && int(le.Uint32(claimed)) < len(m.bundles)
		m.mu.Lock()
		m.claiming, m.granted = false, m.granted || errors.Is(err, rfs.ErrNotFound)
		m.wake()
		m.mu.Unlock()
		if seeds {
			if err := m.seed(ctx, tracker, le.Uint32(claimed), decodeParts(claimed[4:])); err != nil {
				return err
			}
		}
		m.mu.Lock()
		m.seeding--
		m.mu.Unlock()
		if !seeds {
			pause.For(ctx, tick)
		}
	}
	return nil
}

// awaitHunger reports whether the member is to claim a bundle now, and if not waits for a change. It returns the
// bundles that the member has waited for in vain.
//
// Pulling comes before seeding. And a member stops seeding while nobody takes its bundles, so that few are stuck on a
// node that is slow or dies. With less than two peers it goes on, since the one would set its pace.
func (m *Member) awaitHunger(ctx context.Context) (lacking []uint32, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	wait, stuck := m.overdue(), m.peers >= 2 && m.unsent+m.seeding >= seeders
	if stuck { // others are to get the second grants
		wait *= 2
	}
	if m.starved && !stuck || time.Since(m.fed) > wait {
		lacking, m.starved = m.lacking(), m.granted
	}
	pulls := 0
	for _, a := range m.attempts {
		if a.cancel != nil && time.Since(a.began) < m.overdue() {
			pulls++
		}
	}
	if m.claiming || len(lacking) == 0 && (m.granted || stuck || pulls+m.seeding >= seeders) {
		m.await(ctx, m.changed)
		return nil, false
	}
	m.seeding, m.claiming = m.seeding+1, true
	return lacking, true
}

// lacking returns the first bundles that are not coming, and that at most one peer offers. mu is held.
func (m *Member) lacking() (all []uint32) {
	for m.first < len(m.bundles) && m.bundles[m.first].table != nil {
		m.first++
	}
	for i := m.first; i < len(m.bundles) && len(all) < mostLacking; i++ {
		if b := &m.bundles[i]; b.table == nil && b.offers <= 1 && !m.isComing(uint32(i)) {
			all = append(all, uint32(i))
		}
	}
	return all
}

// seed reads a bundle from the targets, and has its table signed. If the tracker does not answer, the bundle stays
// lacking.
func (m *Member) seed(ctx context.Context, tracker transport.Conn, i uint32, parts []Part) error {
	a := &attempt{bundle: i, began: time.Now()}
	m.mu.Lock()
	m.attempts = append(m.attempts, a)
	m.mu.Unlock()
	s, err := m.cfg.Cache.Seed(ctx, parts)
	var sealed table
	var found int64
	if t := newTable(s.Pieces); err == nil {
		if seal, err := call(ctx, tracker, t.sealRequest(i)); err == nil && copy(t.signature(), seal) == ed25519.SignatureSize {
			sealed, found = t, max(int64(t.size())-s.Read, 0)
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.status.Read += s.Read; ctx.Err() == nil {
		noteSkipped(&m.status, s.Skipped)
	}
	if m.finish(a, sealed, found) {
		m.bundles[i].unsent = true
		m.unsent++
	}
	return err
}
