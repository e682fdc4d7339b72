package rdma

import (
	"errors"
	"runtime"
	"slices"
	"sync"
)

const (
	maxPollers = 8 // new queue pairs of a device are spread over this many groups
	// The entries of a group's completion queue. mlx5 adds one, rounds up to a power of two, and pins 64 bytes for
	// each. A busy poller visits all queues, so its queue is deep enough for 16 000 idle mounts.
	groupDepth = 1<<15 - 1
	busyDepth  = 1<<19 - 1
)

// groups are the groups of a device. They are made when queue pairs need them, and end with their last one.
type groups struct {
	mu   sync.Mutex // no poller takes it
	all  []*group
	turn int
}

// A seat is a queue pair's reservation in the completion queue of a group. It has an entry for each of the queue pair's
// requests, because a flush completes them all, signalled or not.
type seat struct {
	group   *group
	pool    *pool // nil if the queue pair has receives of its own
	entries int
}

// takeSeat finds a place for a queue pair with that many send requests. It gets a pool if share is set and the device
// can make one.
func (d *device) takeSeat(sends int, share bool) (seat, error) {
	d.groups.mu.Lock()
	defer d.groups.mu.Unlock()
	need := sends + receives
	if share {
		need = sends + poolReceives
	}
	g, err := d.groupFor(need)
	if err != nil {
		return seat{}, err
	}
	s := seat{group: g, entries: sends + receives}
	if share {
		if s.pool = g.openPool(); s.pool != nil {
			s.pool.users++
			s.entries = sends
		}
	}
	g.taken.Add(int64(s.entries))
	return s, nil
}

// groupFor returns a group with that many free entries. groups.mu is held.
func (d *device) groupFor(entries int) (*group, error) {
	gs := &d.groups
	open := slices.DeleteFunc(slices.Clone(gs.all), func(g *group) bool {
		return g.broken.Load() != nil || int(g.taken.Load())+entries > g.cq.Depth()
	})
	pollers, depth := min(runtime.GOMAXPROCS(0), maxPollers), groupDepth
	if d.poller != nil {
		pollers, depth = 1, busyDepth
	}
	if len(open) < pollers {
		g, err := newGroup(d, min(depth, d.c.Attr().MaxCQE))
		if err == nil {
			gs.all = append(gs.all, g)
			return g, nil
		}
		if len(open) == 0 {
			return nil, err
		}
	}
	gs.turn++
	return open[gs.turn%len(open)], nil
}

// openPool returns a pool that takes another queue pair, or nil. groups.mu is held.
func (g *group) openPool() *pool {
	if i := slices.IndexFunc(g.pools, (*pool).hasRoom); i >= 0 {
		return g.pools[i]
	}
	p, err := newPool(g)
	if err != nil {
		g.d.f.cfg.Log.Debug("rdma: a queue pair gets receives of its own", "device", g.d.c.Name(), "err", err)
		return nil
	}
	g.pools = append(g.pools, p)
	g.taken.Add(poolReceives)
	return p
}

// leave gives the seat up. Its queue pair has been destroyed.
func (s seat) leave() (err error) {
	g, p, gs := s.group, s.pool, &s.group.d.groups
	g.do(func() {}) // some devices leave the last completions in the queue
	gs.mu.Lock()
	defer gs.mu.Unlock()
	if p != nil {
		p.doubt.Add(1)
		if p.users--; p.users == 0 {
			g.pools = slices.DeleteFunc(g.pools, func(x *pool) bool { return x == p })
			g.do(func() { delete(g.polled, p.epoch) })
			err = p.close()
			g.taken.Add(-poolReceives)
		}
	}
	if g.taken.Add(-int64(s.entries)) == 0 {
		gs.all = slices.DeleteFunc(gs.all, func(x *group) bool { return x == g })
		err = errors.Join(err, g.close())
	}
	return err
}
