package server

import (
	"math"
	"math/bits"
	"time"

	"rfs/server/internal/chore"
	"rfs/transport/wire"
)

// A throttle decides when a target does a background task: a read or write that rebuilds, moves or checks data.
// It has no clock and no goroutine.
//
// The goal is that background work raises the 99th percentile of client latency by at most 20%. For each class of
// requests, the throttle learns that percentile from the requests that overlapped with no background work. A request
// counts as slow if it did overlap and exceeded the percentile by 20%. The throttle keeps a window, much like TCP's
// congestion window: a slow request shrinks it, and any other request grows it a little, so that 0.3% of the requests
// are slow in the long run. On a fast disk the window allows several tasks at a time; on a busy disk it forces
// pauses between them. The window is ignored while the target has no clients.
//
// The measured latency misses the time that a request waits for a processor before it reaches the target. A second
// window covers that: it shrinks when a task ends while all processors are busy, and grows otherwise.
type throttle struct {
	usual  [classes]float64 // each class's 99th percentile latency in seconds, or 0 if unknown
	window float64          // how many tasks may run at once; below 1, the fraction of time that one may run
	cores  float64          // the second window, which follows the load of the processors

	active int           // tasks under way
	begun  time.Duration // when the last task began
	ended  time.Duration // when the last task ended
	took   time.Duration // how long that task took
	served time.Duration // when the last request of a client ended
}

const (
	rareShare  = 0.01  // the fraction of requests above the percentile
	slowShare  = 0.003 // the fraction of requests that may be slow
	slowFactor = 1.2
	gain       = 0.1 // how much one request can move the estimate of a percentile
	speed      = 0.5 // one slow request shrinks the window by a factor of about e^speed

	minWindow   = 0.004
	firstWindow = 0.05 // the initial window
	maxWindow   = 4    // saturates any disk, and limits what a returning client must wait for

	busyFactor, freeFactor = 0.7, 1.1 // the factors by which one task shrinks or grows throttle.cores

	// idleAfter is the time without a client's request after which a target counts as idle.
	idleAfter = time.Second
	// No task starts during the first aloneTime of each aloneEvery, so that the throttle can measure undisturbed
	// requests.
	aloneEvery = 4 * time.Second
	aloneTime  = aloneEvery / 20
)

// never is a time before all others.
const never = time.Duration(-1 << 62)

func newThrottle() throttle {
	return throttle{window: firstWindow, cores: firstWindow, begun: never, ended: never, served: never}
}

// Requests are grouped into classes by operation and size.
const (
	sizes   = 16
	classes = 3*sizes + 1
)

// classOf returns the class of a client's request of n bytes. ok is false if its latency depends on more than the
// target.
func classOf(op wire.Op, flags uint8, n int) (class int, ok bool) {
	size := min(bits.Len(uint(n)>>12), sizes-1)
	switch {
	case op == wire.OpRead && flags&wire.FlagRanges != 0:
		return 2*sizes + 1 + size, true
	case op == wire.OpRead:
		return size, true
	case op == wire.OpPrepare && wire.AsksFlush(flags):
		return 2 * sizes, true
	case op == wire.OpPrepare:
		return sizes + size, true
	case op == wire.OpSync:
		return 2 * sizes, flags&wire.FlagLater == 0
	}
	return 0, false
}

// observe records the latency of a client request that has just finished.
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

// begin starts a task and returns 0 if the throttle allows that now. Otherwise it returns how long to wait; the
// caller should retry earlier if another task ends. asked is when the caller first tried. At least one task starts
// in each period, whatever that costs the clients. With a period of 0, a task starts as soon as no other is running.
func (h *throttle) begin(now, asked, period time.Duration) (wait time.Duration) {
	idle := h.idle(now)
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

// idle reports whether the target has no clients.
func (h *throttle) idle(now time.Duration) bool { return now-h.served > idleAfter }

// delay returns how long the next task must wait for the sake of client requests.
func (h *throttle) delay(now time.Duration) time.Duration {
	if alone := aloneTime - time.Duration(uint64(now)%uint64(aloneEvery)); alone > 0 {
		return alone
	}
	window := min(h.window, h.cores)
	if float64(h.active) >= max(window, 1) {
		return chore.MaxWait // until a running task ends
	}
	return h.ended + time.Duration(float64(h.took)*max(1/window-1, 0)) - now
}

// end records the end of a task and its duration. busy says whether requests are waiting for processors.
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
