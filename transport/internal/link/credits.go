package link

import (
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// A server grants byte credits by demand. Each client has baseCredits. A client that uses them becomes busy, and only
// the busy clients divide Config.TotalBytes. So idle mounts take nothing from a stream, and get no messages when the
// shares change. A stream has its share one round trip after it has begun.

const (
	baseCredits = transport.MaxPayload
	busyCost    = baseCredits / 2 // a client with this much under way is busy
	// busyTime is how long a client stays busy after its last demand, at least. It is twice that at most.
	busyTime = time.Second
	// leastCost is the price of a short read or write in byte credits. Each request that waits for a disk has a
	// goroutine, so a crowded server must get fewer short requests from each client, too.
	leastCost = 128 << 10
)

// costOf returns the byte credits that a call with so much payload takes.
func costOf(op wire.Op, payload int) int {
	if payload > 0 && (op == wire.OpRead || op == wire.OpPrepare || op == wire.OpPrepares) {
		return max(payload, leastCost)
	}
	return payload
}

// demand measures a client's use of its credits. Its fields are atomic, so that requests take no common lock.
type demand struct {
	open   atomic.Int64 // the cost of the requests whose handlers run
	moved  atomic.Int64 // file bytes since the last demand
	recent atomic.Bool  // there was demand since the last sweep
	busy   atomic.Bool  // the session is in credits.busy; changed with credits.mu held
}

// begin counts a new request, and reports whether the client has to become busy. A fast server sees few requests at a
// time even if the client's window is full, because the others are on the wire. So the bytes count as well.
func (d *demand) begin(op wire.Op, payload int) bool {
	wants := d.open.Add(int64(costOf(op, payload))) >= busyCost
	if !wants && (op >= wire.OpMeta || d.moved.Add(int64(payload)) < baseCredits) {
		return false
	}
	d.moved.Store(0)
	d.recent.Store(true)
	return !d.busy.Load()
}

func (d *demand) end(op wire.Op, payload int) { d.open.Add(-int64(costOf(op, payload))) }

// credits divides a server's byte credits. No other lock is taken while mu is held.
type credits struct {
	cfg *Config

	mu   sync.Mutex
	busy []*session // a sweep is scheduled unless it is empty
}

// share returns the bytes of each busy client. Their number is rounded up to a power of two, so that the share seldom
// changes. mu is held.
func (c *credits) share() int64 {
	each := c.cfg.TotalBytes >> bits.Len(uint(max(len(c.busy), 1)-1))
	return min(max(each, baseCredits), c.cfg.Bytes)
}

func (c *credits) base() int64 { return min(baseCredits, c.cfg.Bytes) }

// grant returns the credits that a session has now.
func (c *credits) grant(s *session) wire.Grant {
	c.mu.Lock()
	defer c.mu.Unlock()
	bytes := c.base()
	if s.demand.busy.Load() {
		bytes = c.share()
	}
	s.serial++
	return wire.Grant{Messages: uint32(c.cfg.Messages), Bytes: uint64(bytes), Serial: s.serial, Cookie: s.cookie}
}

// raise makes a session busy, and returns the sessions whose credits have changed.
func (c *credits) raise(s *session) []*session {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s.demand.busy.Swap(true) {
		return nil
	}
	before := c.share()
	if c.busy = append(c.busy, s); len(c.busy) == 1 {
		c.sweepLater()
	}
	switch {
	case c.share() != before:
		return slices.Clone(c.busy)
	case before > c.base():
		return []*session{s}
	}
	return nil
}

func (c *credits) sweepLater() { time.AfterFunc(busyTime, func() { c.announce(c.sweep()) }) }

// sweep takes the share back from sessions without demand, among them those that have ended. It returns the sessions
// whose credits have changed.
func (c *credits) sweep() (changed []*session) {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.share()
	c.busy = slices.DeleteFunc(c.busy, func(s *session) bool {
		if s.demand.recent.Swap(false) || s.demand.open.Load() >= busyCost {
			return false
		}
		if s.demand.busy.Store(false); before > c.base() {
			changed = append(changed, s)
		}
		return true
	})
	if len(c.busy) > 0 {
		c.sweepLater()
	}
	if c.share() != before {
		changed = append(changed, c.busy...)
	}
	return changed
}

// announce tells clients their credits. It uses all links, since one may be dead without anybody knowing it yet. The
// caller must hold no lock, because sending may call back into the owners of frames.
func (c *credits) announce(changed []*session) {
	for _, s := range changed {
		g := c.grant(s)
		for _, l := range s.allLinks() {
			l.sendGrant(g)
		}
	}
}
