package roce

import (
	"syscall"
	"time"

	"rfs/verbs"
	"rfs/verbs/soft"
)

// request is a posted send request.
type request struct {
	verbs.SendWR
	sge        []verbs.SGE
	inline     []byte
	length     int
	first, end uint32 // its packets have the PSNs [first, end)
}

// sendHalf sends the requests of a queue pair:
//
//	head            at                tail
//	  | under way ... | not yet sent ... |        requests
//	  una ........... nxt .... sent ...... free   packets
//
// una is the oldest packet that is not acknowledged, nxt the next to be sent. After a loss nxt goes back to una.
// Packets before sent have been sent at least once, and may still be acknowledged.
type sendHalf struct {
	ring                 []request
	head, at, tail       uint64
	una, nxt, sent, free uint32

	asked    []uint32 // end PSN of each READ request in flight
	maxAsked int
	window   window
	clock    clock

	limit      time.Duration // the longest retransmission timeout
	retries    int
	rnrRetries int
	rnr        int       // receiver-not-ready NAKs since the last progress
	pause      time.Time // end of the receiver-not-ready pause, or zero
	waits      time.Time // start of the current wait for an acknowledgement
	silent     time.Time // time of the last progress
	wentBack   bool      // retransmission from una has already begun
}

// begin initializes o from the attributes of the transition to RTS. most is how many packets the peer can buffer.
func (o *sendHalf) begin(a *verbs.QPAttr, most int) {
	*o = sendHalf{ring: o.ring, una: a.SQPSN, nxt: a.SQPSN, sent: a.SQPSN, free: a.SQPSN, asked: o.asked[:0], maxAsked: int(a.MaxRdAtomic),
		window: newWindow(most), limit: 4096 * time.Nanosecond << a.Timeout, retries: int(a.RetryCount), rnrRetries: int(a.RNRRetry)}
}

func (o *sendHalf) oldest() *request { return &o.ring[o.head%uint64(len(o.ring))] }

// post adds a request.
func (o *sendHalf) post(wr *verbs.SendWR, sge []verbs.SGE, mtu int) error {
	if int(o.tail-o.head) == len(o.ring) {
		return syscall.ENOMEM
	}
	r := &o.ring[o.tail%uint64(len(o.ring))]
	r.SendWR, r.sge, r.length = *wr, append(r.sge[:0], sge...), length(sge)
	if r.Flags&verbs.Inline != 0 {
		if r.length > maxInline || r.Opcode == verbs.OpRead {
			return syscall.EINVAL
		}
		r.inline = r.inline[:0]
		for _, s := range sge {
			r.inline = append(r.inline, soft.Unregistered(s)...)
		}
	}
	r.first = o.free
	r.end = (r.first + packets(r.length, mtu)) & psnMask
	o.free = r.end
	o.tail++
	return nil
}

// packets returns how many packets n bytes take.
func packets(n, mtu int) uint32 { return uint32(max(1, (n+mtu-1)/mtu)) }

// transmit sends the packets that the window has space for.
func (q *qpair) transmit() {
	o := &q.out
	for q.state == verbs.QPRTS && o.pause.IsZero() && o.at != o.tail {
		r := &o.ring[o.at%uint64(len(o.ring))]
		avail := o.window.size - ahead(o.nxt, o.una)
		if avail <= 0 || r.Flags&verbs.Fence != 0 && len(o.asked) > 0 {
			return
		}
		if o.nxt == r.first {
			if st := q.check(r); st != verbs.StatusSuccess {
				if o.at == o.head { // otherwise earlier requests must complete first
					q.refuse(st)
				}
				return
			}
		}
		if o.una == o.nxt {
			o.waits = q.now
		}
		if o.una == o.sent { // a retransmission does not restart this clock
			o.silent = q.now
		}
		from := o.nxt
		if r.Opcode != verbs.OpRead {
			q.sendNext(r)
		} else if !q.askNext(r, avail) {
			return
		}
		if ahead(o.nxt, o.sent) > 0 {
			o.sent = o.nxt
			o.clock.start(from, q.now)
		} else {
			q.pd.h.stats.sentAgain.Add(1)
		}
		if o.nxt == r.end {
			o.at++
		}
	}
}

// check validates a request before it is sent. It returns StatusSuccess, or the status with which the request fails.
func (q *qpair) check(r *request) verbs.Status {
	want := verbs.Access(0)
	switch {
	case r.Flags&verbs.Inline != 0:
		return verbs.StatusSuccess
	case r.length > maxMessage:
		return verbs.StatusLocLen
	case r.Opcode == verbs.OpRead && q.out.maxAsked == 0:
		return verbs.StatusLocQPOp
	case r.Opcode == verbs.OpRead:
		want = verbs.LocalWrite
	}
	for _, s := range r.sge {
		if _, ok := q.pd.h.mem.Reach(q.pd, s.LKey, s.Addr, int(s.Length), want); !ok {
			return verbs.StatusLocProt
		}
	}
	return verbs.StatusSuccess
}

// sendNext sends the next packet of a SEND or a WRITE.
func (q *qpair) sendNext(r *request) {
	off := ahead(q.out.nxt, r.first) * q.mtu
	n := min(r.length-off, q.mtu)
	h := header{op: sendMiddle, psn: q.out.nxt, imm: r.Imm}
	begins, ends := off == 0, off+n == r.length
	switch {
	case begins && ends:
		h.op = sendOnly
	case begins:
		h.op = sendFirst
	case ends:
		h.op = sendLast
	}
	if r.Opcode == verbs.OpWrite || r.Opcode == verbs.OpWriteImm {
		h.op += writeFirst - sendFirst
		h.addr, h.key, h.length = r.RemoteAddr, r.RKey, uint32(r.length)
	}
	if ends && (r.Opcode == verbs.OpSendImm || r.Opcode == verbs.OpWriteImm) {
		h.op++
	}
	q.add(&h, q.contiguous(r, off, n))
	q.out.nxt = (q.out.nxt + 1) & psnMask
}

// contiguous returns n bytes of a request in one piece.
func (q *qpair) contiguous(r *request, off, n int) []byte {
	if r.Flags&verbs.Inline != 0 {
		return r.inline[off : off+n]
	}
	if n == 0 {
		return nil
	}
	if b := q.piece(r.sge, off, 0); len(b) >= n {
		return b[:n]
	}
	if q.burst == nil {
		q.burst = bursts.Get().(*burst)
	}
	b := q.burst
	from := len(b.copied)
	for n > 0 {
		p := q.piece(r.sge, off, 0)
		p = p[:min(n, len(p))]
		b.copied = append(b.copied, p...)
		off, n = off+len(p), n-len(p)
	}
	return b.copied[from:]
}

// A READ is requested in parts of askSize bytes, or of askLeast while the window is small. Large parts are efficient
// because a carrier can batch the middle packets of a response, which have equal length. Retransmissions use askLeast,
// so that they never cross the end of the original request, which the peer still remembers.
const (
	askSize  = 256 << 10
	askLeast = 64 << 10
)

// askNext asks for the next part of a READ. It reports false if that has to wait.
func (q *qpair) askNext(r *request, avail int) bool {
	o := &q.out
	done, each := ahead(o.nxt, r.first), askLeast/q.mtu
	if o.nxt == o.sent && o.window.size >= 2*askSize/q.mtu {
		each = askSize / q.mtu
	}
	n := min(each-done%each, ahead(r.end, o.nxt))
	if len(o.asked) >= o.maxAsked || n > avail && o.nxt != o.una {
		return false
	}
	off := done * q.mtu
	q.add(&header{op: readRequest, psn: o.nxt, addr: r.RemoteAddr + uint64(off), key: r.RKey, length: uint32(min(n*q.mtu, r.length-off))}, nil)
	o.nxt = (o.nxt + uint32(n)) & psnMask
	o.asked = append(o.asked, o.nxt)
	return true
}

// moveTo marks the oldest request's packets before psn as acknowledged, and completes the request if none is left.
func (q *qpair) moveTo(psn uint32) {
	o := &q.out
	r := o.oldest()
	o.window.grow(ahead(psn, o.una), psn)
	o.clock.progress(psn, q.now)
	o.una, o.rnr, o.wentBack = psn, 0, false
	o.waits, o.silent = q.now, q.now
	for len(o.asked) > 0 && ahead(psn, o.asked[0]) >= 0 {
		o.asked = o.asked[:copy(o.asked, o.asked[1:])]
	}
	if psn == r.end {
		if r.Flags&verbs.Signaled != 0 {
			q.send.Add(verbs.WC{ID: r.ID, QPNum: q.num, Opcode: soft.Opcode(r.Opcode), ByteLen: uint32(r.length)})
		}
		o.head++
	}
	// A late acknowledgement may overtake packets that are sent again.
	o.at = max(o.at, o.head)
	if ahead(o.una, o.nxt) > 0 {
		o.nxt = o.una
	}
}

// advance records that the peer has executed all packets before psn. If they include a READ whose data has not
// arrived, it requests the data again and reports false.
func (q *qpair) advance(psn uint32) bool {
	for ahead(psn, q.out.una) > 0 {
		r := q.out.oldest()
		if r.Opcode == verbs.OpRead {
			q.goBack()
			return false
		}
		if ahead(psn, r.end) > 0 {
			q.moveTo(r.end)
		} else {
			q.moveTo(psn)
		}
	}
	return true
}

// goBack starts retransmitting from the oldest unacknowledged packet. It does so only once until there is progress,
// because every packet after a lost one reports the same loss.
func (q *qpair) goBack() {
	if q.out.wentBack {
		return
	}
	q.out.window.shrink(2, q.out.sent)
	q.rewind()
}

func (q *qpair) rewind() {
	o := &q.out
	o.wentBack = true
	o.at, o.nxt, o.asked = o.head, o.una, o.asked[:0]
	o.clock.again()
	o.waits = q.now
}

// underWay reports whether a packet has been sent but not yet acknowledged.
func (o *sendHalf) underWay(psn uint32) bool { return ahead(psn, o.una) >= 0 && ahead(psn, o.sent) < 0 }

// acknowledged handles an acknowledgement.
func (q *qpair) acknowledged(h *header) {
	o := &q.out
	if h.syndrome == nakSequence {
		// The NAK may name o.sent, the first packet that has not been sent yet.
		if ahead(h.psn, o.una) >= 0 && ahead(h.psn, o.sent) <= 0 && q.advance(h.psn) {
			q.goBack()
		}
		return
	}
	if !o.underWay(h.psn) {
		return
	}
	if h.syndrome&syndromeKind == 0 {
		q.advance((h.psn + 1) & psnMask)
		return
	}
	if !q.advance(h.psn) {
		return
	}
	if h.syndrome&syndromeKind == syndromeRNR {
		if o.rnr++; o.rnr > o.rnrRetries && o.rnrRetries != 7 {
			q.refuse(verbs.StatusRNRRetryExc)
			return
		}
		q.rewind()
		o.pause = q.now.Add(soft.RNRPause(h.syndrome & 0x1f))
		return
	}
	switch h.syndrome {
	case nakInvalid:
		q.refuse(verbs.StatusRemInvReq)
	case nakAccess:
		q.refuse(verbs.StatusRemAccess)
	default:
		q.refuse(verbs.StatusRemOp)
	}
}

// answered handles a READ response.
func (q *qpair) answered(h *header, payload []byte) {
	o := &q.out
	if !o.underWay(h.psn) || !q.advance(h.psn) {
		return
	}
	r := o.oldest()
	off := ahead(h.psn, r.first) * q.mtu
	if r.Opcode != verbs.OpRead || len(payload) != min(q.mtu, r.length-off) || !q.store(r.sge, off, payload) {
		q.refuse(verbs.StatusBadResp)
		return
	}
	q.moveTo((h.psn + 1) & psnMask)
}

// refuse completes the oldest request with an error, and flushes the rest.
func (q *qpair) refuse(st verbs.Status) {
	q.complete(q.send, q.out.oldest().ID, st)
	q.out.head++
	q.fail(0)
}

// due returns when the send half next needs the timer, or the zero time if it does not.
func (q *qpair) due() time.Time {
	o := &q.out
	switch {
	case q.state != verbs.QPRTS || o.head == o.tail:
		return time.Time{}
	case !o.pause.IsZero():
		return o.pause
	case o.una != o.nxt:
		return o.waits.Add(o.clock.timeout(o.limit))
	}
	return time.Time{}
}

// expire ends a receiver-not-ready pause, or retransmits packets that were not acknowledged in time.
func (q *qpair) expire() {
	o := &q.out
	if !o.pause.IsZero() {
		o.pause, o.waits, o.silent = time.Time{}, q.now, q.now
	} else {
		if q.now.Sub(o.silent) >= time.Duration(o.retries+1)*o.limit {
			q.refuse(verbs.StatusRetryExc)
			return
		}
		o.clock.tries++
		o.window.collapse()
		q.rewind()
	}
	q.transmit()
}
