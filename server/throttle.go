package server

import (
	"math"
	"math/bits"
	"time"

	"rfs/server/internal/chore"
	"rfs/transport/wire"
)

// A throttle decides when a target does a piece of background work: a read or write that rebuilds, moves or checks data.
// It has no clock and no goroutine.
//
// The goal is that background work raises the 99th percentile of the latency of clients' requests by a fifth at most. The
// throttle learns that percentile for each class of requests from those that met no background work. A request that
// met some and took a fifth longer is slow. Each slow request narrows a window, and each other one widens it a little, so
// that three in 1000 requests are slow in the long run. On a fast disk the window lets several pieces run at a time, on
// a busy one it leaves pauses between them. It does not count while the target has no clients.
//
// A request that waits for a processor has not reached the target yet, so its latency does not show that. The pieces
// therefore have a second window, which each piece narrows that ends while all processors are busy, and each other one widens.
type throttle struct {
	usual  [classes]float64 // percentile of each class, in seconds; 0: not known yet
	window float64          // pieces that may be under way; below 1 it is the share of time in which one is
	cores  float64          // the same, as far as the processors allow it

	active int           // pieces under way
	begun  time.Duration // when the last piece began
	ended  time.Duration // when the last piece ended
	took   time.Duration // how long that piece took
	served time.Duration // when the last request of a client ended
}

const (
	rareShare  = 0.01  // of the requests take longer than the percentile
	slowShare  = 0.003 // of the requests may be slow
	slowFactor = 1.2
	gain       = 0.1 // by which one request can change a percentile
	speed      = 0.5 // by which one slow request narrows the window, as a power of e

	minWindow   = 0.004
	firstWindow = 0.05 // with which a target begins whose clients it does not know
	maxWindow   = 4    // enough for any disk; a client that comes back meets as many pieces

	busyFactor, freeFactor = 0.7, 1.1 // by which one piece changes the window for the processors

	// idleAfter is the time without a client's request after which a target counts as idle.
	idleAfter = time.Second
	// In the first aloneTime of each aloneEvery no piece begins, so that the throttle sees requests that meet none.
	aloneEvery = 4 * time.Second
	aloneTime  = aloneEvery / 20
)

// never is a time before all others.
const never = time.Duration(-1 << 62)

func newThrottle() throttle {
	return throttle{window: firstWindow, cores: firstWindow, begun: never, ended: never, served: never}
}

// A class has the requests of one operation and of similar size.
const (
	sizes   = 16
	classes = 3*sizes + 1
)

// classOf returns the class of a client's request of n bytes. ok is false if its latency depends on more than the target.
func classOf(op wire.Op, flags uint8, n int) (class int, ok bool) {
	size := min(bits.Len(uint(n)>>12), sizes-1)
	switch {
	case op == wire.OpRead && flags&wire.FlagRanges != 0:
		return 2*sizes + 1 + size, true
	case op == wire.OpRead:
		return size, true
	case op == wire.OpPrepare:
		return sizes + size, true
	case op == wire.OpSync:
		return 2 * sizes, flags&wire.FlagLater == 0
	}
	return 0, false
}

// observe takes note of a client's request that ends now.
func (h *throttle) observe(class int, took, now time.Duration) {
	h.served = now
	x, usual := took.Seconds(), &h.usual[class]
	alone := h.active == 0 && h.ended < now-took
	if !alone && *usual > 0 && x > slowFactor**usual {
		h.window *= math.Exp(-speed * (1 - slowShare))
	} else {
		h.window *= math.Exp(speed * slowShare)
	}
	h.window = min(max(h.window, minWindow), maxWindow)
	switch {
	case !alone:
	case *usual == 0:
		*usual = x
	case x > *usual:
		*usual *= 1 + gain*(1-rareShare)
	default:
		*usual *= 1 - gain*rareShare
	}
}

// begin begins a piece if it may begin now, and returns 0. Else it returns how long to wait, unless another piece ends before.
// The piece was asked for at a time. One piece begins in each period at least, whatever that costs the clients. If the period is 0,
// the next piece begins as soon as none is under way.
func (h *throttle) begin(now, asked, period time.Duration) (wait time.Duration) {
	idle := now-h.served > idleAfter
	if idle && h.active >= maxWindow {
		return idleAfter
	}
	if period == 0 && !idle {
		if h.active > 0 {
			return max(h.took, time.Millisecond)
		}
		idle = true
	}
	if left := min(h.begun+period, asked+chore.MaxWait) - now; !idle && left > 0 {
		if wait = h.delay(now); wait > 0 {
			return min(wait, left)
		}
	}
	h.active++
	h.begun = now
	return 0
}

// delay returns how long the clients' requests keep a piece from beginning.
func (h *throttle) delay(now time.Duration) time.Duration {
	if alone := aloneTime - time.Duration(uint64(now)%uint64(aloneEvery)); alone > 0 {
		return alone
	}
	window := min(h.window, h.cores)
	if float64(h.active) >= max(window, 1) {
		return chore.MaxWait // until one ends
	}
	return h.ended + time.Duration(float64(h.took)*max(1/window-1, 0)) - now
}

// end ends a piece that took some time. The processors are busy if requests have to wait for them.
func (h *throttle) end(took, now time.Duration, busy bool) {
	h.active--
	h.took, h.ended = took, now
	if busy {
		h.cores *= busyFactor
	} else {
		h.cores *= freeFactor
	}
	h.cores = min(max(h.cores, minWindow), maxWindow)
}
