package rdma

import (
	"errors"

	"rfs/transport/tcp"
	"rfs/verbs"
)

// Post implements tcp.QPair. It queues w and posts the queued work to the device, unless another goroutine is doing so
// or is about to.
func (q *qpair) Post(w *tcp.Work) bool {
	if len(w.Payload) > 0 {
		if _, err := q.d.region(w.Payload); errors.Is(err, errNotArena) {
			panic(err)
		} else if err != nil {
			q.fail(err)
			return false
		}
	}
	q.mu.Lock()
	if q.err != nil {
		q.mu.Unlock()
		return false
	}
	w.Next = nil
	if q.tail == nil {
		q.head = w
	} else {
		q.tail.Next = w
	}
	q.tail = w
	q.queued++
	q.unlockAndPost(!q.polling || q.queued >= maxLeft)
	return true
}

// unlockAndPost releases q.mu. If wanted is set and no other goroutine is posting, it first posts as much of the queue
// as credits and buffers allow.
func (q *qpair) unlockAndPost(wanted bool) {
	if !wanted || q.posting {
		q.mu.Unlock()
		return
	}
	q.posting = true
	for copied := q.batch(); len(q.wr) > 0; copied = q.batch() {
		q.mu.Unlock()
		_, err := q.qp.PostSend(q.wr, q.sge)
		q.d.f.stats.calls.Add(1)
		notifyOwners(copied, nil)
		if err != nil {
			q.fail(err) // Close reports the error to the owners of the refused requests
		}
		q.mu.Lock()
	}
	q.posting = false
	q.idle.Broadcast()
	q.mu.Unlock()
}

// notifyOwners tells the owners of a list of work that it is done.
func notifyOwners(w *tcp.Work, err error) {
	for w != nil {
		next := w.Next
		w.Next = nil
		w.Owner.Done(w, err)
		w = next
	}
}

// batch fills q.wr with the work requests for the next PostSend. It returns the Work whose owners can be notified at
// once, because the message has been copied and there is no payload. q.mu is held.
func (q *qpair) batch() (copied *tcp.Work) {
	q.wr, q.sge = q.wr[:0], q.sge[:0]
	if q.err != nil {
		return nil
	}
	last := &copied
	for w := q.head; w != nil && q.fits(w); w = q.head {
		if q.head = w.Next; q.head == nil {
			q.tail = nil
		}
		q.queued--
		w.Next = nil
		q.addPayload(w)
		if len(w.Message[0]) == 0 {
			continue
		}
		if len(w.Payload) > 0 {
			q.addMessage(w.Message, w)
			continue
		}
		q.addMessage(w.Message, nil)
		*last, last = w, &w.Next
	}
	if len(q.wr) < postWRs && int(q.next-q.done) < sendWRs && q.credits > 0 &&
		(q.unannounced >= announceAt || q.draining && q.unsignaled > 0) {
		q.addMessage([3][]byte{}, nil)
	}
	return copied
}

// fits reports whether w can be posted now. q.mu is held.
func (q *qpair) fits(w *tcp.Work) bool {
	need := (len(w.Payload) + q.segment - 1) / q.segment
	if n := len(w.Message[0]) + len(w.Message[1]) + len(w.Message[2]); n > 0 {
		need++
		if q.credits <= reservedCredits {
			q.d.f.stats.noCredit.Add(1)
			return false
		}
		if _, end := q.nextSendRange(n); end-q.freedTo > sendBufSize {
			return false
		}
	}
	return len(q.wr)+need <= postWRs && int(q.next-q.done)+need <= sendWRs
}

// nextSendRange returns the positions of the next n contiguous bytes in the send buffer. q.mu is held.
func (q *qpair) nextSendRange(n int) (from, to uint64) {
	from = q.filledTo
	if left := sendBufSize - from%sendBufSize; left < uint64(n) {
		from += left
	}
	return from, from + uint64(n+63)&^63
}

// addPayload adds the READs or WRITEs of w's payload. q.mu is held.
func (q *qpair) addPayload(w *tcp.Work) {
	wr := verbs.SendWR{Opcode: verbs.OpWrite, RemoteAddr: w.Remote.Addr, RKey: w.Remote.Key, NumSGE: 1}
	moved := &q.d.f.stats.placed
	if len(w.Message[0]) == 0 {
		wr.Opcode, moved = verbs.OpRead, &q.d.f.stats.read
	}
	moved.Add(int64(len(w.Payload)))
	r, _ := q.d.find(w.Payload)
	for rest := w.Payload; len(rest) > 0; {
		n := min(len(rest), q.segment)
		s := sendSlot{end: q.filledTo}
		if wr.Opcode == verbs.OpRead && n == len(rest) {
			wr.Flags, s.work = verbs.Signaled, w
		}
		q.addRequest(wr, verbs.SGE{Addr: addrOf(rest), Length: uint32(n), LKey: r.lkey}, s)
		rest = rest[n:]
		wr.RemoteAddr += uint64(n)
	}
}

// addMessage adds a SEND, which also returns credits to the peer. If done is not nil, it completes with the SEND. q.mu
// is held.
func (q *qpair) addMessage(pieces [3][]byte, done *tcp.Work) {
	n := 0
	from, to := q.nextSendRange(len(pieces[0]) + len(pieces[1]) + len(pieces[2]))
	b := q.sendBuf.Bytes()[from%sendBufSize:]
	for _, p := range pieces {
		n += copy(b[n:], p)
	}
	q.filledTo = to
	wr := verbs.SendWR{Opcode: verbs.OpSendImm, Imm: uint32(q.unannounced), NumSGE: 1}
	if n <= int(q.qp.Cap().MaxInline) {
		wr.Flags = verbs.Inline
	}
	// Completions cost the poller time. So ask for one only if somebody is waiting for it, or if it is time to reclaim
	// queue slots and buffer space.
	if done != nil || q.draining || q.unsignaled+1 >= signalAfter || q.filledTo-q.signaledTo > sendBufSize/4 {
		wr.Flags |= verbs.Signaled
		q.signaledTo = q.filledTo
	}
	q.unannounced = 0
	q.credits--
	q.addRequest(wr, verbs.SGE{Addr: addrOf(b), Length: uint32(n), LKey: q.sendKey}, sendSlot{done, to})
	q.d.f.stats.messages.Add(1)
}

// addRequest appends a work request. q.mu is held.
func (q *qpair) addRequest(wr verbs.SendWR, sge verbs.SGE, s sendSlot) {
	wr.ID = uint64(q.epoch)<<32 | uint64(q.next&^isReceive)
	q.inFlight[q.next%sendWRs] = s
	q.next++
	q.unsignaled++
	if wr.Flags&verbs.Signaled != 0 {
		q.unsignaled = 0
	}
	q.wr, q.sge = append(q.wr, wr), append(q.sge, sge)
}
