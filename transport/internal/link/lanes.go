package link

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/transport"
	"rfs/transport/wire"
)

// A Conn with several rails avoids one that is much slower than another. Its long calls take the links in turn, so a
// slow disk or server shows on all rails alike.
//
//	in use ---- slow calls in a row, then a quick one on another rail ----> avoided
//	       <--- a trial is quick: one long call, after ever longer pauses --
//
// A link that keeps a long call of an avoided rail waiting is closed, and its calls take another.

const (
	// A call is slow from slowCall on, if it takes slowFactor times as long as the recent ones on another rail.
	slowCall, slowFactor = 250 * time.Millisecond, 10
	// A rail is avoided after slowRow such calls, or at least two that last slowSum together.
	slowRow, slowSum = 4, 2 * time.Second
	// The pauses between trials. A rail is reported from namedPause on.
	firstPause, namedPause, lastPause = time.Second, 4 * time.Second, time.Minute
)

// lanes are the rails that the links of a Conn have used.
type lanes struct {
	several atomic.Bool
	turn    atomic.Uint32

	mu  sync.Mutex
	all []*lane
}

// A lane has the measurements of one rail. lanes.mu guards them.
type lane struct {
	name    string
	avoided atomic.Bool
	worst   time.Duration // of its recent calls
	row     int           // of its last calls, so many took slowCall
	sum     time.Duration // of these
	pause   time.Duration // before the next trial
	trial   time.Time
	used    time.Time // when worst was last set
}

func (x *lane) isAvoided() bool { return x != nil && x.avoided.Load() }

// of returns the lane of a queue pair, or nil.
func (ls *lanes) of(qp QPair) *lane {
	q, ok := qp.(interface{ Rail() string })
	if !ok {
		return nil
	}
	name := q.Rail()
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if i := slices.IndexFunc(ls.all, func(x *lane) bool { return x.name == name }); i >= 0 {
		return ls.all[i]
	}
	ls.all = append(ls.all, &lane{name: name})
	ls.several.Store(len(ls.all) > 1)
	return ls.all[len(ls.all)-1]
}

// isTimed reports whether a call says something about its rail. The metadata service holds some calls on purpose.
func (c *Conn) isTimed(op wire.Op, payload int) bool {
	return payload >= longPayload && (op < wire.OpMeta || op >= wire.OpTest) && c.lanes.several.Load() && c.onlyRail.Load() == nil
}

// pickFor is pickLink, but passes over the avoided rails if it can.
func (c *Conn) pickFor(ch uint16, op wire.Op, payload int) *link {
	if c.lanes.several.Load() && c.onlyRail.Load() == nil {
		if l := c.pickLane(ch, c.isTimed(op, payload)); l != nil {
			return l
		}
	}
	return c.pickLink(ch, payload)
}

// pickLane returns nil if only avoided rails have a link.
func (c *Conn) pickLane(ch uint16, timed bool) *link {
	n, first := c.t.cfg.Streams, int(ch)
	if timed {
		first = int(c.lanes.turn.Add(1) % uint32(n))
	}
	return firstLink(c.links[:n], first, func(l *link) bool {
		return l.takesCalls() && (!l.lane.isAvoided() || timed && c.beginTrial(l.lane))
	})
}

func (c *Conn) beginTrial(x *lane) bool {
	c.lanes.mu.Lock()
	defer c.lanes.mu.Unlock()
	if !x.avoided.Load() || time.Now().Before(x.trial) {
		return false
	}
	if x.pause = min(2*x.pause, lastPause); x.pause >= namedPause {
		if _, known := c.t.slowRails.Swap(x, c); !known {
			c.t.cfg.Log.Warn("transport: a rail is slow, and calls avoid it: check its ports and cables", "peer", c.addr, "rail", x.name)
		}
	}
	c.evacuate(x)
	return true
}

// evacuate plans the next trial of an avoided lane, and soon moves the long calls that it still has. lanes.mu is held.
func (c *Conn) evacuate(x *lane) {
	x.trial = time.Now().Add(x.pause)
	time.AfterFunc(slowCall, func() {
		for _, k := range c.allCalls() {
			k.mu.Lock()
			l, waits := k.link, k.active && k.lane == x && !k.replied
			k.mu.Unlock()
			if waits && l != nil && x.avoided.Load() && c.pickLane(0, false) != nil {
				l.hangUp("its rail is slow")
			}
		}
	})
}

// judge takes the time of a long call. One that has failed or moved little counts only if it was slow.
func (c *Conn) judge(x *lane, took time.Duration, moved bool) {
	if took < slowCall && !moved {
		return
	}
	c.lanes.mu.Lock()
	defer c.lanes.mu.Unlock()
	if x.worst, x.used = max(took, x.worst/2), time.Now(); took >= slowCall {
		x.row, x.sum = x.row+1, x.sum+took
		return
	}
	isQuicker := func(y *lane) bool {
		return !y.avoided.Load() && took > slowFactor*y.worst && x.used.Sub(y.used) < lastPause
	}
	if x.avoided.Load() && slices.ContainsFunc(c.lanes.all, isQuicker) { // a trial meets no queue, so it may beat slowCall
		return
	}
	if x.row, x.sum = 0, 0; x.avoided.Swap(false) {
		c.t.slowRails.Delete(x)
	}
	for _, y := range c.lanes.all {
		if (y.row >= slowRow || y.row > 1 && y.sum >= slowSum) && y.sum/time.Duration(y.row) >= slowFactor*x.worst && !y.avoided.Swap(true) {
			y.pause = firstPause
			c.evacuate(y)
		}
	}
}

// forgetLanes ends the reports about a closed Conn.
func (c *Conn) forgetLanes() {
	c.lanes.mu.Lock()
	defer c.lanes.mu.Unlock()
	for _, x := range c.lanes.all {
		c.t.slowRails.Delete(x)
	}
}

// SlowRails names a rail for each peer to which calls have lately avoided one.
func (t *Transport) SlowRails() map[transport.Addr]string {
	all := map[transport.Addr]string{}
	for k, v := range t.slowRails.Range {
		x, c := k.(*lane), v.(*Conn)
		c.lanes.mu.Lock()
		if time.Since(x.trial) < lastPause {
			all[c.addr] = x.name
		} else {
			t.slowRails.Delete(x)
		}
		c.lanes.mu.Unlock()
	}
	return all
}
