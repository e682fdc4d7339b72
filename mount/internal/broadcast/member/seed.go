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

// mostLacking limits how many missing bundles one claim lists.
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

// awaitHunger reports whether the member should claim a bundle now. If not, it waits for a change before it returns.
// lacking lists the overdue bundles to name in the claim.
//
// Pulling has priority over seeding. A member also stops seeding while nobody pulls its bundles, so that few are
// stranded on a node that is slow or crashes. With fewer than two peers it keeps seeding, because a single peer would
// otherwise dictate its pace.
func (m *Member) awaitHunger(ctx context.Context) (lacking []uint32, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	wait, stuck := m.overdue(), m.peers >= 2 && m.unsent+m.seeding >= seeders
	if stuck { // let other members get the repeat grants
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

// lacking returns the first missing bundles that are not on their way, and that at most one peer offers. mu is held.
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

// seed reads a bundle from the targets, and has its table signed. If the tracker does not answer, the bundle still
// counts as missing.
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
