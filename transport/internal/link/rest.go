package link

import (
	"crypto/tls"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"rfs/internal/base/pause"
	"rfs/transport/wire"
)

// Pings wake a process, which disturbs the jobs on its node. So a link without calls rests: neither end pings, and the
// client's timer stops. The kernels watch the stream instead, and end it if the other host or process dies.
//
//	client                                    server
//	PING with flagRest                 ---->  stops pinging; an earlier release ignores the flag
//	rests from its next tick on        <----  PONG with flagRest
//	PING, before the next request      ---->  pings again when the link is silent
//
// A kernel also answers for a process that hangs. So a link that wakes counts as silent already, and one whose ping
// stays unanswered wakes the other links of its Conn, which then end together with it.
const (
	flagRest  = 1 << 2 // beside the flags of package wire
	restTicks = 4      // without a call, before the client asks
	resting   = -1

	// These are values of link.silentTicks.
	pinged, unanswered = 1, 2
)

// rest is a link's state in that exchange.
type rest struct {
	unused atomic.Int64  // the client's ticks since the last call, or resting
	agreed atomic.Bool   // the peer has sent flagRest
	ended  chan struct{} // signalled at the end of each rest
}

// mayRest counts a tick of l. It returns the ticks since its last call, and whether l may rest.
func (c *Conn) mayRest(l *link) (unused int64, ok bool) {
	unused = l.rest.unused.Add(1)
	first := c.links[0].Load()
	switch {
	case unused < restTicks || first == nil:
	case l != first && first.qp != nil: // retire needs the ticks
	default:
		ok = !slices.ContainsFunc(c.allCalls(), l.hasCall) && l.watchByKernel()
	}
	return unused, ok
}

func (l *link) hasCall(k *call) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.link == l
}

// watchByKernel has the kernel notice a dead peer about as soon as pings would, and reports whether it can.
func (l *link) watchByKernel() bool {
	nc := l.nc
	if encrypted, ok := nc.(*tls.Conn); ok {
		nc = encrypted.NetConn()
	}
	tc, ok := nc.(interface {
		SetKeepAliveConfig(net.KeepAliveConfig) error
	})
	if !ok {
		return isUnix(nc)
	}
	step := l.deadAfter() / 10
	return tc.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: 6 * step, Interval: step, Count: 6}) == nil
}

// sendRest sends a PING or a PONG with flagRest.
func (l *link) sendRest(typ wire.Type) {
	f := l.newControl(typ, 0, 0)
	f.hdr.Flags = flagRest
	l.send(f, queueOnly)
}

// onPing answers a PING.
func (l *link) onPing(h *wire.FrameHeader) {
	if h.Flags&flagRest == 0 || l.server == nil || !l.watchByKernel() {
		l.sendPadded(wire.TypePong, int(h.Length))
		return
	}
	l.rest.agreed.Store(true)
	l.sendRest(wire.TypePong)
}

// onAgreed handles a PONG with flagRest at the client's end.
func (l *link) onAgreed() {
	if l.rest.unused.Load() >= restTicks {
		l.rest.agreed.Store(true)
	} else { // a request may have overtaken the PING, and the server must watch its client
		l.sendControl(wire.TypePing, 0, queueOnly)
	}
}

// use is called after a call was bound to l, and before its request is sent.
func (l *link) use() {
	if l.rest.unused.Load() != 0 && l.rest.unused.Swap(0) == resting {
		l.wake(pinged)
	}
}

// afterPoll puts the next tick off if the peer has spoken during a poll, before which l had that many reads. A link
// cannot rest between polls. So its timer moves to the timeout of the next one, for which the runtime wakes anyway.
func (l *link) afterPoll(reads uint64, timeout time.Duration) {
	if l.rd.reads.Load() == reads || timeout < l.t.cfg.Keepalive || timeout > l.t.cfg.Keepalive*3/2 {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.timer.Stop() {
		l.timer.Reset(timeout)
	}
}

// wakeLinks has the resting links check the peer, because another link is in trouble.
func (c *Conn) wakeLinks() {
	for i := range c.links {
		if l := c.links[i].Load(); l != nil && c.ctx.Err() == nil && l.rest.unused.CompareAndSwap(resting, 0) {
			l.wake(unanswered)
		}
	}
}

// wake pings the peer and starts the timer. The caller has ended the rest, so it owns the timer's fields.
func (l *link) wake(silentTicks int) {
	l.lastReads, l.silentTicks, l.woken = l.rd.reads.Load(), silentTicks, true
	l.sendControl(wire.TypePing, 0, queueOnly)
	l.tickLater()
	pause.Signal(l.rest.ended)
}

// awaitUse waits while l rests. It reports false if l ends.
func (l *link) awaitUse() bool {
	for l.rest.unused.Load() == resting {
		select {
		case <-l.gone:
			return false
		case <-l.rest.ended:
		}
	}
	return true
}
