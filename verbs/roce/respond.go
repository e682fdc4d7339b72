package roce

import (
	"math"
	"time"

	"rfs/verbs"
	"rfs/verbs/soft"
)

// receive is a posted receive.
type receive struct {
	id  uint64
	sge []verbs.SGE
}

// recvHalf executes the requests of the peer in the order of their packets.
type recvHalf struct {
	ring       []receive
	head, tail uint64

	expected uint32 // PSN of the next packet
	messages uint32 // number of messages executed (the MSN)
	serves   bool   // the queue pair serves READs
	rnrTimer uint8
	told     bool      // a NAK for the expected packet has already been sent
	ackDue   bool      // the peer has asked for an acknowledgement
	marked   time.Time // when the last congestion notification was sent
	answers  answers

	// These fields describe the message that is being received.
	inside  bool
	writes  bool // the message is a WRITE, not a SEND
	got     int
	addr    uint64 // destination address of a WRITE
	key     uint32
	promise int // announced length of a WRITE
}

const markPause = 50 * time.Microsecond

func (in *recvHalf) oldest() *receive { return &in.ring[in.head%uint64(len(in.ring))] }

// reply sends an acknowledgement. The data of earlier READs goes first, or the peer would take it for lost.
func (q *qpair) reply(syndrome uint8, psn uint32) {
	if !q.sendAnswers(math.MaxInt) {
		return
	}
	q.in.ackDue = false
	q.add(&header{op: acknowledge, syndrome: syndrome, psn: psn, msn: q.in.messages}, nil)
}

// reject refuses the expected packet, and ends the queue pair.
func (q *qpair) reject(nak uint8, e verbs.EventType) {
	q.reply(nak, q.in.expected)
	q.fail(e)
}

// requested handles a request of the peer.
func (q *qpair) requested(h *header, payload []byte) {
	in := &q.in
	if n := ahead(h.psn, in.expected); n > 0 {
		if !in.told {
			q.reply(nakSequence, in.expected)
			in.told = true
		}
		return
	} else if n < 0 {
		q.pd.h.stats.duplicate.Add(1)
		// A packet that was executed is not executed again. Only the data of a READ is sent again.
		if h.op != readRequest {
			in.ackDue = true
		} else if n+int(packets(int(h.length), q.mtu)) <= 0 {
			q.serveAgain(h)
		}
		return
	}
	in.told = false
	if h.op != readRequest {
		q.execute(h, payload)
		return
	}
	if in.inside || !in.serves || h.length > maxMessage {
		q.reject(nakInvalid, verbs.EventQPReqError)
		return
	}
	in.messages++
	if q.serve(h) {
		in.expected = (in.expected + packets(int(h.length), q.mtu)) & psnMask
	}
}

// grant returns the n bytes at addr if the peer may access them. A request for zero bytes is always allowed.
func (q *qpair) grant(key uint32, addr uint64, n int, want verbs.Access) ([]byte, bool) {
	if n == 0 {
		return nil, true
	}
	if q.access&want == 0 {
		return nil, false
	}
	return q.pd.h.mem.Reach(q.pd, key, addr, n, want)
}

// execute executes the expected packet of a SEND or a WRITE.
func (q *qpair) execute(h *header, payload []byte) {
	in := &q.in
	isFirst, isLast, writes := h.traits&begins != 0, h.traits&ends != 0, h.traits&isWrite != 0
	if isFirst == in.inside || !isFirst && writes != in.writes || len(payload) > q.mtu || !isLast && len(payload) < q.mtu {
		q.reject(nakInvalid, verbs.EventQPReqError)
		return
	}
	if isFirst {
		in.got, in.writes, in.addr, in.key, in.promise = 0, writes, h.addr, h.key, int(h.length)
	}
	uses := isLast && (!writes || h.traits&hasImm != 0) // the packet consumes a receive
	if (uses || !writes) && !q.hasReceive() {
		q.reply(syndromeRNR|q.in.rnrTimer, in.expected)
		in.told = true
		return
	}
	if writes && !q.writePayload(payload, isLast) || !writes && !q.deliver(payload) {
		return
	}
	in.got += len(payload)
	in.inside = !isLast
	in.expected = (in.expected + 1) & psnMask
	in.ackDue = in.ackDue || h.ack
	if isLast {
		in.messages++
	}
	if uses {
		wc := verbs.WC{ID: in.oldest().id, QPNum: q.num, Opcode: verbs.WCRecv, ByteLen: uint32(in.got)}
		if writes {
			wc.Opcode = verbs.WCRecvWriteImm
		}
		if h.traits&hasImm != 0 {
			soft.Imm(&wc, h.imm)
		}
		in.head++
		q.recv.Add(wc)
	}
}

// writePayload writes the payload of a WRITE to its memory. It reports false if the request was refused.
func (q *qpair) writePayload(payload []byte, isLast bool) bool {
	in := &q.in
	if _, ok := q.grant(in.key, in.addr, in.promise, verbs.RemoteWrite); !ok {
		q.reject(nakAccess, verbs.EventQPAccess)
		return false
	}
	if rest := in.promise - in.got; len(payload) > rest || isLast && len(payload) < rest {
		q.reject(nakInvalid, verbs.EventQPReqError)
		return false
	}
	to, _ := q.grant(in.key, in.addr+uint64(in.got), len(payload), verbs.RemoteWrite)
	copy(to, payload)
	return true
}

// deliver copies the payload of a SEND into the oldest posted receive. It reports false if the receive is too short or
// its memory is not registered.
func (q *qpair) deliver(payload []byte) bool {
	in := &q.in
	r := in.oldest()
	if q.in.got+len(payload) <= length(r.sge) && q.store(r.sge, in.got, payload) {
		return true
	}
	st, nak, e := verbs.StatusLocProt, uint8(nakOperation), verbs.EventQPFatal
	if in.got+len(payload) > length(r.sge) {
		st, nak, e = verbs.StatusLocLen, nakInvalid, verbs.EventQPReqError
	}
	q.complete(q.recv, r.id, st)
	in.head++
	q.reject(nak, e)
	return false
}
