package roce

import (
	"time"

	"rfs/verbs"
)

// answers has the READs whose data is still to be sent, oldest first.
//
// A hardware adapter requests a whole message at once and never acknowledges the data. So responses are paced by a
// timer: one window of packets per round trip. The window shrinks when the peer reports congestion or repeats a
// request, and grows by one packet per round trip. At its full size, a READ that fits into it is answered at once.
type answers struct {
	queue [maxReads]answer
	n     int

	size, least, most int       // current, minimum and maximum window, in packets
	left              int       // packets that may still be sent in this round
	began             time.Time // start of this round
	shrunk            bool      // the window has already shrunk in this round
}

// answer is the data of one READ.
type answer struct {
	addr             uint64
	key, length, msn uint32
	first, next, end uint32 // PSNs: the response is [first, end), and next is the first unsent packet
}

const (
	shortestRound = 100 * time.Microsecond
	longestRound  = leastTimeout / 4 // the peer must not take a pause for a loss
)

// newAnswers sizes the response window from the carrier's window, in bytes. It is always large enough for one READ
// request from another instance of this package.
func newAnswers(window, mtu int) answers {
	most := max(window, askSize) / mtu
	return answers{size: most, least: askLeast / mtu, most: most}
}

// shrinkAnswers reduces the response window by 1/parts, at most once per round.
func (q *qpair) shrinkAnswers(parts int) {
	a := &q.in.answers
	q.nextRound()
	if !a.shrunk {
		a.size, a.shrunk = max(a.size-a.size/parts, a.least), true
		a.left = min(a.left, a.size)
	}
}

func (q *qpair) round() time.Duration { return min(max(q.out.clock.mean, shortestRound), longestRound) }

// nextRound begins a new round if it is time.
func (q *qpair) nextRound() {
	a := &q.in.answers
	if rounds := q.now.Sub(a.began) / q.round(); rounds > 0 {
		a.size += int(min(rounds, time.Duration(a.most-a.size)))
		a.left, a.began, a.shrunk = a.size, q.now, false
	}
}

// answersDue returns when more READ data may be sent, or the zero time if none is queued.
func (q *qpair) answersDue() time.Time {
	if q.in.answers.n == 0 {
		return time.Time{}
	}
	return q.in.answers.began.Add(q.round())
}

// serve accepts a READ request, and sends as much data as the window allows. It reports false if the queue pair has
// failed.
func (q *qpair) serve(h *header) bool {
	a := &q.in.answers
	if _, ok := q.grant(h.key, h.addr, int(h.length), verbs.RemoteRead); !ok {
		q.reject(nakAccess, verbs.EventQPAccess)
		return false
	}
	// If the peer has more READs outstanding than was agreed, finish the oldest at once.
	if a.n == len(a.queue) && !q.sendAnswers(ahead(a.queue[0].end, a.queue[0].next)) {
		return false
	}
	if a.n == 0 && a.size == a.most {
		q.nextRound()
		a.left = a.size
	}
	a.queue[a.n] = answer{addr: h.addr, key: h.key, length: h.length, msn: q.in.messages,
		first: h.psn, next: h.psn, end: (h.psn + packets(int(h.length), q.mtu)) & psnMask}
	a.n++
	q.in.ackDue = false // the response implicitly acknowledges all earlier packets
	return q.paceAnswers()
}

// serveAgain handles a READ that the peer has repeated because its data was lost. Queued responses from that PSN on
// are dropped, because the peer repeats those requests too.
func (q *qpair) serveAgain(h *header) {
	a := &q.in.answers
	for a.n > 0 && ahead(a.queue[a.n-1].end, h.psn) > 0 {
		a.n--
	}
	q.shrinkAnswers(2)
	q.serve(h)
}

// paceAnswers sends what the window allows. It reports false if the queue pair has failed.
func (q *qpair) paceAnswers() bool {
	q.nextRound()
	return q.sendAnswers(q.in.answers.left)
}

// sendAnswers sends up to n packets. If the peer may no longer read the memory, it fails the queue pair and reports
// false.
func (q *qpair) sendAnswers(n int) bool {
	a := &q.in.answers
	for a.n > 0 && n > 0 {
		x := &a.queue[0]
		b, ok := q.grant(x.key, x.addr, int(x.length), verbs.RemoteRead)
		if !ok {
			q.add(&header{op: acknowledge, syndrome: nakAccess, psn: x.next, msn: x.msn}, nil)
			q.fail(verbs.EventQPAccess)
			return false
		}
		for ; x.next != x.end && n > 0; n-- {
			rest := b[ahead(x.next, x.first)*q.mtu:]
			q.add(&header{op: x.opcode(), psn: x.next, syndrome: syndromeACK, msn: x.msn}, rest[:min(q.mtu, len(rest))])
			x.next = (x.next + 1) & psnMask
			a.left--
		}
		if x.next == x.end {
			a.n = copy(a.queue[:], a.queue[1:a.n])
		}
	}
	return true
}

// opcode returns the opcode of the next packet.
func (x *answer) opcode() opcode {
	switch first, last := x.next == x.first, ahead(x.end, x.next) == 1; {
	case first && last:
		return readOnly
	case first:
		return readFirst
	case last:
		return readLast
	}
	return readMiddle
}
