package roce

import "time"

// window is the congestion window of a queue pair, in packets. It grows by one per acknowledged packet during slow
// start, and then by one per round trip. It halves after a loss, and shrinks by an eighth after an ECN mark, at most
// once per round trip. It needs no timer per packet, and no switch configuration, whereas hardware adapters depend on
// pause frames or ECN (DCQCN, Zhu et al., SIGCOMM 2015).
type window struct {
	size, most int // current and maximum size, in packets
	steep      int // slow-start threshold
	acked      int // packets acknowledged since the window last grew by one
	calm       uint32
	calmSet    bool // if set, the window does not shrink again until all packets before calm are acknowledged
}

const leastWindow = 4

func newWindow(most int) window {
	most = max(most, leastWindow)
	return window{size: min(32, most), most: most, steep: most}
}

// grow enlarges the window for n newly acknowledged packets. una is the first packet that is still unacknowledged.
func (w *window) grow(n int, una uint32) {
	if w.calmSet && ahead(una, w.calm) >= 0 {
		w.calmSet = false
	}
	if w.size < w.steep {
		w.size = min(w.size+n, w.most)
		return
	}
	for w.acked += n; w.acked >= w.size; {
		w.acked -= w.size
		w.size = min(w.size+1, w.most)
	}
}

// shrink reduces the window by 1/parts. next is the first packet that has not been sent.
func (w *window) shrink(parts int, next uint32) {
	if w.calmSet {
		return
	}
	w.size = max(w.size-w.size/parts, leastWindow)
	w.steep, w.acked = w.size, 0
	w.calm, w.calmSet = next, true
}

// collapse shrinks the window to its minimum after a timeout. Slow start then grows it to half its former size.
func (w *window) collapse() {
	w.steep = max(w.size/2, leastWindow)
	w.size, w.acked, w.calmSet = leastWindow, 0, false
}

// clock estimates the round-trip time, from which the retransmission timeout follows.
type clock struct {
	mean  time.Duration // smoothed round trip
	psn   uint32        // the packet whose round trip is being measured
	sent  time.Time     // when that packet was sent; zero if no measurement is running
	tries uint          // timeouts since the last progress; each one doubles the timeout
}

const leastTimeout = 5 * time.Millisecond

// timeout returns the retransmission timeout, which is at most limit.
func (c *clock) timeout(limit time.Duration) time.Duration {
	return min(max(4*c.mean, leastTimeout)<<min(c.tries, 10), limit)
}

// start begins to measure a packet's round trip, unless a measurement is already running.
func (c *clock) start(psn uint32, now time.Time) {
	if c.sent.IsZero() {
		c.psn, c.sent = psn, now
	}
}

// progress notes that the packets before una are acknowledged.
func (c *clock) progress(una uint32, now time.Time) {
	c.tries = 0
	if !c.sent.IsZero() && ahead(una, c.psn) > 0 {
		d := now.Sub(c.sent)
		if c.mean == 0 {
			c.mean = d
		}
		c.mean += (d - c.mean) / 8
		c.sent = time.Time{}
	}
}

// again abandons the current measurement, because the acknowledgement of a retransmitted packet is ambiguous.
func (c *clock) again() { c.sent = time.Time{} }
