package ondisk

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client/internal/env"
	"rfs/internal/diskcache"
	"rfs/internal/handover"
	"rfs/placement"
)

// Bytes can also change without a writer: targets lose writes in a power failure, or the metadata is restored from a
// backup while the targets have later bytes. The map shows both, so keys also include the count of a pool's losses.
// Writers resend lost bytes without telling the service. The cache therefore accepts no piece for some time after a
// loss.

// Cache is the state that all files of a client share. The zero value has no store.
type Cache struct {
	store atomic.Pointer[diskcache.Store]

	mu     sync.Mutex // may be taken inside a file's mutex
	losses map[rfs.PoolID]Losses
}

// Store returns the store, or nil if the client has none. SetStore sets it.
func (c *Cache) Store() *diskcache.Store { return c.store.Load() }

func (c *Cache) SetStore(s *diskcache.Store) { c.store.Store(s) }

// resendTime is longer than a writer needs to hear of a loss and to send its bytes again, or to lose its session.
const resendTime = time.Minute

// Losses says how often a pool has lost writes.
type Losses struct {
	count uint64    // rises with each loss
	since time.Time // when the client first saw this count; zero if count is 0
	epoch rfs.Epoch // of the map from which count was computed
}

// LossesOf returns the losses of a pool according to the newest map.
func (c *Cache) LossesOf(e *env.Env, id rfs.PoolID) Losses {
	c.mu.Lock()
	defer c.mu.Unlock()
	m, l := e.Map(), c.losses[id]
	if p := m.Pool(id); p != nil && l.epoch != m.Epoch {
		var count uint64
		for i := range p.Slots {
			count += uint64(p.Slots[i].Lost.End) + uint64(p.Slots[i].Epoch/placement.EpochLeap)
		}
		if l.epoch = m.Epoch; count != l.count {
			l.count, l.since = count, time.Now()
		}
		if c.losses == nil {
			c.losses = map[rfs.PoolID]Losses{}
		}
		c.losses[id] = l
	}
	return l
}

// Seen returns the losses that the client has seen, for the Inherit of a client that takes its place.
func (c *Cache) Seen() (all []handover.PoolLosses) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, l := range c.losses {
		if l.count > 0 {
			all = append(all, handover.PoolLosses{Pool: id, Count: l.count, Age: time.Since(l.since)})
		}
	}
	return all
}

// Inherit continues the waits of another client instead of beginning them anew, except for pools with later losses.
func (c *Cache) Inherit(e *env.Env, seen []handover.PoolLosses) {
	for _, x := range seen {
		c.LossesOf(e, x.Pool)
		c.mu.Lock()
		if l, ok := c.losses[x.Pool]; ok && l.count == x.Count && time.Since(l.since) < x.Age {
			l.since = time.Now().Add(-x.Age)
			c.losses[x.Pool] = l
		}
		c.mu.Unlock()
	}
}

// Unsettled returns how much longer writers may resend lost bytes. It is not positive once that time is over.
func (l Losses) Unsettled() time.Duration {
	if l.since.IsZero() {
		return 0
	}
	return resendTime - time.Since(l.since)
}

// Count returns a number that rises with each loss.
func (l Losses) Count() uint64 { return l.count }
