package roce

import (
	"net/netip"
	"sync"
	"syscall"
	"time"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
	"rfs/verbs/internal/srq"
	"rfs/verbs/soft"
)

const (
	maxReads  = 16  // READs that a queue pair may have in flight, or serve, at once
	maxInline = 512 // bytes
	burstSize = 64  // packets that are given to the carrier at once
)

// The two lowest bits of a traffic class (RFC 3168).
const (
	ecnMask    = 3
	ecnCapable = 2
)

// qpair is a reliable connected queue pair. Whoever holds its lock may add packets to the burst, which leaves when
// the lock is released. It implements verbs.QPProvider.
type qpair struct {
	pd         *domain
	num        uint32
	cap        verbs.QPCap
	send, recv *soft.CQ
	srq        *srq.Queue // or nil

	mu     sync.Mutex
	now    time.Time // when mu was taken
	state  verbs.QPState
	access verbs.Access
	peer   netip.Addr
	class  uint8  // IP traffic class of outgoing packets
	dest   uint32 // the peer's queue pair number
	mtu    int
	burst  *burst // nil if it is empty

	out sendHalf
	in  recvHalf

	timer *time.Timer
	alarm time.Time // when the timer will fire; zero if it is not set
}

func newQPair(p *domain, send, recv *soft.CQ, c verbs.QPCap) *qpair {
	q := &qpair{pd: p, cap: c, send: send, recv: recv}
	q.out.ring = make([]request, c.MaxSendWR)
	q.in.ring = make([]receive, max(c.MaxRecvWR, 1)) // with a shared queue, one entry holds the receive in use
	q.timer = time.AfterFunc(time.Hour, q.tick)
	q.timer.Stop()
	return q
}

func (q *qpair) lock() {
	q.mu.Lock()
	q.now = time.Now()
}

// unlock sends the burst, sets the timer and releases the lock.
func (q *qpair) unlock() {
	q.flushBurst()
	for _, at := range [...]time.Time{q.due(), q.answersDue()} {
		if !at.IsZero() && (q.alarm.IsZero() || at.Before(q.alarm)) {
			q.alarm = at
			q.timer.Reset(at.Sub(q.now))
		}
	}
	q.mu.Unlock()
}

// tick runs when the timer ends.
func (q *qpair) tick() {
	q.lock()
	defer q.unlock()
	q.alarm = time.Time{}
	if q.in.answers.n > 0 && q.paceAnswers() {
		q.acknowledge()
	}
	if at := q.due(); !at.IsZero() && !q.now.Before(at) {
		q.expire()
	}
}

func (q *qpair) Num() uint32 { return q.num }

func (q *qpair) State() (verbs.QPState, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.state, nil
}

func (q *qpair) Modify(a *verbs.QPAttr, mask uint32) error {
	q.lock()
	defer q.unlock()
	to := verbs.QPState(a.State)
	if !soft.Allowed(q.state, to, mask) {
		return syscall.EINVAL
	}
	switch to {
	case verbs.QPReset:
		q.reset()
	case verbs.QPError:
		q.fail(0)
	case verbs.QPInit:
		q.access = verbs.Access(a.Access)
	case verbs.QPRTR:
		peer, own := verbs.Addr(a.DGID), q.pd.h.carrier.Addr()
		if !a.Global || a.SGIDIndex != 0 || peer.Is4() != own.Is4() || peer == own && !q.pd.h.carrier.Loops() {
			return syscall.EINVAL
		}
		// Packets are always ECN-capable, whatever traffic class is configured. Switches may then mark them instead of
		// dropping them, and the window reacts to the marks.
		q.class = a.TrafficClass&^ecnMask | ecnCapable
		q.peer, q.dest, q.mtu = peer, a.DestQPN, verbs.MTU(a.PathMTU).Bytes()
		q.in.expected, q.in.serves, q.in.rnrTimer = a.RQPSN, a.MaxDestRd > 0, a.MinRNRTimer
		q.in.answers = newAnswers(q.pd.h.carrier.Window(), q.mtu)
		q.pd.h.carrier.Send(q.peer, q.class, nil)
	case verbs.QPRTS:
		q.out.begin(a, q.pd.h.carrier.Window()/q.mtu)
	}
	q.state = to
	return nil
}

func (q *qpair) reset() {
	q.timer.Stop()
	q.alarm = time.Time{}
	q.state = verbs.QPReset
	q.out.head, q.out.at, q.out.tail = 0, 0, 0
	q.in = recvHalf{ring: q.in.ring}
}

// Destroy implements verbs.QPProvider. The queue pair touches no memory afterwards.
func (q *qpair) Destroy() error {
	d := q.pd.h.device
	d.mu.Lock()
	delete(d.qps, q.num)
	d.mu.Unlock()
	q.lock()
	defer q.unlock()
	q.reset()
	return nil
}

// fail moves the queue pair to ERR and flushes all requests, including unsignalled ones. It raises the event e unless
// e is 0.
func (q *qpair) fail(e verbs.EventType) {
	if q.state == verbs.QPReset {
		return
	}
	if q.state != verbs.QPError && e != 0 {
		q.pd.h.event(verbs.EventProvided{Type: e, QPN: q.num})
	}
	q.state, q.in.answers.n = verbs.QPError, 0
	for ; q.out.head != q.out.tail; q.out.head++ {
		q.complete(q.send, q.out.oldest().ID, verbs.StatusFlush)
	}
	q.out.at = q.out.tail
	for ; q.in.head != q.in.tail; q.in.head++ {
		q.complete(q.recv, q.in.oldest().id, verbs.StatusFlush)
	}
}

func (q *qpair) complete(cq *soft.CQ, id uint64, st verbs.Status) {
	cq.Add(verbs.WC{ID: id, Status: uint32(st), QPNum: q.num})
}

func (q *qpair) PostSend(wr []verbs.SendWR, sge []verbs.SGE) (int, error) {
	q.lock()
	defer q.unlock()
	if q.state != verbs.QPRTS && q.state != verbs.QPError {
		return 0, syscall.EINVAL
	}
	var err error
	n := 0
	for ; n < len(wr); n++ {
		k := int(wr[n].NumSGE)
		if k > len(sge) || k > int(q.cap.MaxSendSGE) || wr[n].Opcode > ibverbs.WRRead {
			err = syscall.EINVAL
			break
		}
		if err = q.out.post(&wr[n], sge[:k], q.mtu); err != nil {
			break
		}
		sge = sge[k:]
	}
	if q.state == verbs.QPError {
		q.fail(0)
	}
	q.transmit() // requests before a bad one are sent
	return n, err
}

func (q *qpair) PostRecv(wr []verbs.RecvWR, sge []verbs.SGE) (int, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for i := range wr {
		k := int(wr[i].NumSGE)
		switch {
		case q.state == verbs.QPReset, k > len(sge), k > int(q.cap.MaxRecvSGE):
			return i, syscall.EINVAL
		case int(q.in.tail-q.in.head) == len(q.in.ring):
			return i, syscall.ENOMEM
		}
		r := &q.in.ring[q.in.tail%uint64(len(q.in.ring))]
		r.id, r.sge = wr[i].ID, append(r.sge[:0], sge[:k]...)
		q.in.tail++
		sge = sge[k:]
	}
	if q.state == verbs.QPError {
		q.fail(0)
	}
	return len(wr), nil
}

// input handles a packet from the peer.
func (q *qpair) input(h *header, payload []byte, congested bool) {
	if congested {
		q.pd.h.stats.marked.Add(1)
	}
	if congested && q.now.Sub(q.in.marked) > markPause {
		q.in.marked = q.now
		q.add(&header{op: congestion}, reserved[:])
	}
	switch {
	case h.op == congestion:
		q.out.window.shrink(8, q.out.sent)
		q.shrinkAnswers(8)
	case q.state == verbs.QPRTS && h.op == acknowledge:
		q.acknowledged(h)
	case q.state == verbs.QPRTS && h.traits&response != 0:
		if congested { // the send window also limits how much READ data is requested
			q.out.window.shrink(8, q.out.sent)
		}
		q.answered(h, payload)
	case h.traits&response == 0 && h.op != acknowledge:
		q.requested(h, payload)
	}
}

var reserved [16]byte // the payload of a congestion notification

// endBurst is called after a burst of incoming packets. It sends whatever has become due, and releases the lock.
func (q *qpair) endBurst() {
	q.acknowledge()
	q.transmit()
	q.unlock()
}

// acknowledge sends an acknowledgement that is due, unless it has to wait for the data of a READ.
func (q *qpair) acknowledge() {
	if q.in.ackDue && q.in.answers.n == 0 && (q.state == verbs.QPRTR || q.state == verbs.QPRTS) {
		q.reply(syndromeACK, (q.in.expected-1)&psnMask)
	}
}

// burst is a run of packets that leave together.
type burst struct {
	packets [burstSize]Packet
	n       int
	ask     int    // 1 + index of the last SEND or WRITE packet, which requests an ACK
	copied  []byte // contiguous copies of payloads that span several SGEs
}

var bursts = sync.Pool{New: func() any { return new(burst) }}

// add appends a packet to the outgoing burst, and sends the burst if it is full.
func (q *qpair) add(h *header, payload []byte) {
	if q.burst == nil {
		q.burst = bursts.Get().(*burst)
	}
	b := q.burst
	p := &b.packets[b.n]
	h.qpn = q.dest
	p.Head, p.Payload = p.head[:h.encode(&p.head, len(payload))], payload
	if b.n++; h.op < readRequest {
		b.ask = b.n
	}
	if b.n == burstSize {
		q.flushBurst()
	}
}

func (q *qpair) flushBurst() {
	b := q.burst
	if b == nil {
		return
	}
	if b.ask > 0 {
		b.packets[b.ask-1].Head[8] |= ackRequested
	}
	q.pd.h.stats.sent.Add(int64(b.n))
	q.pd.h.carrier.Send(q.peer, q.class, b.packets[:b.n])
	for i := range b.packets[:b.n] {
		b.packets[i].Payload = nil
	}
	b.n, b.ask, b.copied = 0, 0, b.copied[:0]
	bursts.Put(b)
	q.burst = nil
}

// piece returns the contiguous memory that starts at byte off of a scatter list, or nil if there is none.
func (q *qpair) piece(list []verbs.SGE, off int, want verbs.Access) []byte {
	for _, s := range list {
		if off < int(s.Length) {
			b, _ := q.pd.h.mem.Reach(q.pd, s.LKey, s.Addr+uint64(off), int(s.Length)-off, want)
			return b
		}
		off -= int(s.Length)
	}
	return nil
}

// store copies b into a scatter list at offset off. It reports false if the list is too short or its memory is not
// registered.
func (q *qpair) store(list []verbs.SGE, off int, b []byte) bool {
	for len(b) > 0 {
		n := copy(q.piece(list, off, verbs.LocalWrite), b)
		if n == 0 {
			return false
		}
		off, b = off+n, b[n:]
	}
	return true
}

func length(list []verbs.SGE) (n int) {
	for _, s := range list {
		n += int(s.Length)
	}
	return n
}
