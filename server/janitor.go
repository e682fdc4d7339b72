package server

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A backlog has the stripes that changed lately. A dead writer may have left prepared
// versions in them, and their overlays may be worth folding.
type backlog struct {
	mu    sync.Mutex
	items map[stripe.Stripe]item
}

// An item is a stripe of the backlog.
type item struct {
	pool     rfs.PoolID
	slot     rfs.SlotID
	shard    uint8
	last     time.Time // of its last PREPARE
	overlays int       // that came since the janitor last looked, by stripe.Weight
	due      bool      // the janitor looks at it next time, whatever its age
}

func (b *backlog) init() { b.items = make(map[stripe.Stripe]item) }

// recordPrepare adds the stripe of a PREPARE to the backlog, and returns the number of overlays since the janitor last looked at the stripe.
func (t *target) recordPrepare(p *wire.Prepare, segments int, now time.Time) int {
	t.work.mu.Lock()
	defer t.work.mu.Unlock()
	x := t.work.items[stripeOf(p.Key)]
	x.pool, x.slot, x.shard, x.last = p.Pool, p.Slot, p.Key.Shard, now
	if p.Kind() == wire.Partial {
		x.overlays += stripe.Weight(segments)
	}
	t.work.items[stripeOf(p.Key)] = x
	return x.overlays
}

// hasNewOverlays reports whether the stripe got overlays since the janitor last looked at it.
func (t *target) hasNewOverlays(s stripe.Stripe) bool { return t.newOverlays(s) > 0 }

func (t *target) newOverlays(s stripe.Stripe) int {
	t.work.mu.Lock()
	defer t.work.mu.Unlock()
	return t.work.items[s].overlays
}

// awaitsFold reports whether a client has to send its overlay again later, because this target leads the slot and is behind with
// the stripe's folds. The wait ends with the janitor's next try, also if that fails: writes go on while a member is being synced.
func (s *Server) awaitsFold(t *target, sl slot, p *wire.Prepare) bool {
	return p.Kind() == wire.Partial && p.Session != 0 && p.Flags&wire.FlagRepair == 0 &&
		s.opts.Fold.Behind(t.newOverlays(stripeOf(p.Key))) && sl.leader() == t.id
}

// lookSoon makes the janitor look at the stripe next time.
func (t *target) lookSoon(s stripe.Stripe) {
	t.work.mu.Lock()
	defer t.work.mu.Unlock()
	if x, ok := t.work.items[s]; ok {
		x.due = true
		t.work.items[s] = x
	}
}

// dueItems returns the items to look at now. They stay in the backlog until finishItem.
func (t *target) dueItems(p stripe.FoldPolicy, quiet time.Duration, now time.Time) map[stripe.Stripe]item {
	t.work.mu.Lock()
	defer t.work.mu.Unlock()
	due := make(map[stripe.Stripe]item)
	for s, x := range t.work.items {
		if x.due || x.overlays > p.Overlays || now.Sub(x.last) >= quiet {
			due[s] = x
		}
	}
	return due
}

// finishItem removes an item that is done, unless the stripe changed meanwhile. It postpones one that is not.
func (t *target) finishItem(s stripe.Stripe, was item, done bool) {
	t.work.mu.Lock()
	defer t.work.mu.Unlock()
	x, ok := t.work.items[s]
	if !ok {
		return
	}
	if done && x.last.Equal(was.last) {
		delete(t.work.items, s)
		return
	}
	x.due, x.overlays = false, x.overlays-was.overlays
	if !done {
		x.last = time.Now()
	}
	t.work.items[s] = x
}

// janitor settles versions that dead writers left prepared, and folds overlays, until the server is closed.
func (s *Server) janitor(t *target) {
	s.loadBacklog(t)
	quiet := min(s.opts.ResolveAfter, s.opts.Fold.Idle)
	for wait(s.ctx, s.opts.Tick, t.wakeJanitor) {
		if t.outOfService(time.Now()) != "" {
			continue
		}
		due := t.dueItems(s.opts.Fold, quiet, time.Now())
		for _, x := range slices.SortedFunc(maps.Keys(due), func(a, b stripe.Stripe) int { return due[a].last.Compare(due[b].last) }) {
			if s.ctx.Err() != nil {
				return
			}
			t.finishItem(x, due[x], s.resolveAndFold(t, x, due[x]))
		}
	}
}

// loadBacklog adds the stripes to the backlog that have prepared versions or overlays when the server starts.
func (s *Server) loadBacklog(t *target) {
	m := s.cmap.Load()
	for p := range m.Pools {
		for i := range m.Pools[p].Slots {
			pool, sl := &m.Pools[p], &m.Pools[p].Slots[i]
			pos := sl.Position(t.id)
			if pos < 0 {
				continue
			}
			for sh, err := range t.store.Scan(pool.ID, sl.ID, rfs.ShardKey{}) {
				if err != nil || s.ctx.Err() != nil {
					break
				}
				n := len(sh.Versions)
				if int(sh.Key.Shard) == pos && (n > 1 || versionOf(&sh.Versions[n-1]).State == wire.Prepared) {
					t.recordPrepare(&wire.Prepare{Common: wire.Common{Key: sh.Key, Pool: pool.ID, Slot: sl.ID}}, 0, time.Now())
				}
			}
		}
	}
}

// resolveAndFold has a stripe's old prepared versions settled, and folds its overlays if this target
// is the leader. It returns false if the janitor must look at the stripe again.
func (s *Server) resolveAndFold(t *target, x stripe.Stripe, it item) (done bool) {
	m := s.cmap.Load()
	pool := m.Pool(it.pool)
	if pool == nil || int(it.slot) >= len(pool.Slots) {
		return false
	}
	sl := &pool.Slots[it.slot]
	if sl.Position(t.id) != int(it.shard) {
		return true // the slot has moved to another target
	}
	vs, err := t.versions(rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: it.shard})
	if err != nil {
		return false
	}
	leader := leaderOf(m, pool, sl)
	if leader < 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(s.ctx, 4*callTimeout)
	defer cancel()
	since := time.Since(it.last)
	if tag := highestPrepared(vs); !tag.IsZero() {
		aged := since >= s.opts.ResolveAfter || it.due
		if !aged && it.overlays <= s.opts.Fold.Overlays {
			return false
		}
		if aged && s.askLeader(ctx, m, pool, sl, leader, x, tag, 0) != nil {
			return false
		}
		if vs, err = t.versions(rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: it.shard}); err != nil {
			return false
		}
	}
	if sl.Members[leader] != t.id || !hasOverlays(vs) {
		return true
	}
	if !s.opts.Fold.Want(vs, since) {
		return since >= s.opts.Fold.Idle
	}
	if err := s.newStripeLeader(m, pool, sl, x).fold(ctx, t); err != nil {
		s.log.Debug("stripe not folded", "inode", x.Inode, "stripe", x.Stripe, "err", err)
		return false
	}
	return true
}

func highestPrepared(vs []stripe.Version) (t rfs.Tag) {
	for i := range vs {
		if vs[i].State == wire.Prepared {
			t = maxTag(t, vs[i].Tag)
		}
	}
	return t
}

func hasOverlays(vs []stripe.Version) bool {
	return slices.ContainsFunc(vs, func(v stripe.Version) bool { return v.Kind == wire.Partial })
}

// askLeader sends RESOLVE to the leader of a stripe.
func (s *Server) askLeader(ctx context.Context, m *placement.Map, pool *placement.Pool, sl *placement.Slot, leader int, x stripe.Stripe, tag rfs.Tag, flags uint8) error {
	if leader < 0 {
		return fmt.Errorf("no member of slot %d of pool %d is up: %w", sl.ID, pool.ID, rfs.ErrUnavailable)
	}
	r := wire.TagRequest{Tag: tag, Common: wire.Common{
		Target: sl.Members[leader], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Flags: flags,
		Key: rfs.ShardKey{Inode: x.Inode, Stripe: x.Stripe, Shard: uint8(leader)},
	}}
	d := 4 * callTimeout
	if flags&wire.FlagSync != 0 {
		d = resyncTimeout
	}
	_, err := s.callFor(ctx, d, m, r.Target, wire.OpResolve, wire.AppendTagRequest(nil, &r), nil, nil)
	if err != nil {
		s.refreshIfStale(err, m)
	}
	return err
}
