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
	for w := q.head; w != nil; w = q.head {
		r, ok := q.fits(w)
		if !ok {
			break
		}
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
			q.addMessage(r, w.Message, w)
			continue
		}
		q.addMessage(r, w.Message, nil)
		*last, last = w, &w.Next
	}
	if wanted, signaled := q.wantsEmptyMessage(); wanted && q.hasRoom(1) {
		q.addSend(verbs.SGE{Addr: addrOf(q.out.own.mem), LKey: q.out.own.key}, sendSlot{}, signaled)
	}
	return copied
}

// wantsEmptyMessage reports whether a message is needed only to return credits, or only for its completion. q.mu is
// held.
func (q *qpair) wantsEmptyMessage() (wanted, signaled bool) {
	signaled = q.draining && q.unsignaled > 0 || q.credits > reservedCredits && q.out.wantsSignal(q.head != nil)
	return q.credits > 0 && (signaled || q.unannounced >= announceAt), signaled
}

// hasRoom reports whether the batch and the send queue take n more requests. q.mu is held.
func (q *qpair) hasRoom(n int) bool {
	return len(q.wr)+n <= postWRs && int(q.next-q.done)+n <= len(q.inFlight)
}

// fits reports whether w can be posted now, and returns the ring for its message, if it has one. q.mu is held.
func (q *qpair) fits(w *tcp.Work) (*ring, bool) {
	segments := 0
	for _, n := range w.Stride.Runs(len(w.Payload)) {
		segments += (n + q.segment - 1) / q.segment
	}
	switch {
	case len(w.Message[0]) == 0:
		return nil, q.hasRoom(segments)
	case q.credits <= reservedCredits:
		q.d.f.stats.noCredit.Add(1)
		return nil, false
	case !q.hasRoom(segments + 1):
		return nil, false
	}
	r := q.ringFor(lengthOf(w.Message))
	return r, r != nil
}

// addPayload adds the READs or WRITEs of w's payload. q.mu is held.
func (q *qpair) addPayload(w *tcp.Work) {
	wr := verbs.SendWR{Opcode: verbs.OpWrite, RKey: w.Remote.Key, NumSGE: 1}
	moved := &q.d.f.stats.placed
	if len(w.Message[0]) == 0 {
		wr.Opcode, moved = verbs.OpRead, &q.d.f.stats.read
	}
	moved.Add(int64(len(w.Payload)))
	r, _ := q.d.find(w.Payload)
	rest := w.Payload
	for at, run := range w.Stride.Runs(len(rest)) {
		for wr.RemoteAddr = w.Remote.Addr + uint64(at); run > 0; {
			n := min(run, q.segment)
			var s sendSlot
			if wr.Opcode == verbs.OpRead && n == len(rest) {
				wr.Flags, s.work = verbs.Signaled, w
			}
			q.addRequest(wr, verbs.SGE{Addr: addrOf(rest), Length: uint32(n), LKey: r.lkey}, s)
			rest, run = rest[n:], run-n
			wr.RemoteAddr += uint64(n)
		}
	}
}

// addMessage copies a message to r, and adds its SEND. If done is not nil, it completes with the SEND. q.mu is held.
func (q *qpair) addMessage(r *ring, pieces [3][]byte, done *tcp.Work) {
	b := r.put(pieces)
	// Completions cost the poller time. So ask for one only if somebody is waiting for it, or if it is time to reclaim
	// buffer space.
	signaled := done != nil || r.unsignaled() > len(r.mem)/4
	q.addSend(verbs.SGE{Addr: addrOf(b), Length: uint32(len(b)), LKey: r.key}, sendSlot{done, r, r.filledTo}, signaled)
}

// addSend adds a SEND, which also returns credits to the peer. q.mu is held.
func (q *qpair) addSend(sge verbs.SGE, s sendSlot, signaled bool) {
	wr := verbs.SendWR{Opcode: verbs.OpSendImm, Imm: uint32(q.unannounced), NumSGE: 1}
	if sge.Length <= q.qp.Cap().MaxInline {
		wr.Flags = verbs.Inline
	}
	if signaled || q.draining || q.unsignaled+1 >= signalAfter {
		wr.Flags |= verbs.Signaled
	}
	q.unannounced = 0
	q.credits--
	q.addRequest(wr, sge, s)
	q.d.f.stats.messages.Add(1)
}

// addRequest appends a work request. q.mu is held.
func (q *qpair) addRequest(wr verbs.SendWR, sge verbs.SGE, s sendSlot) {
	wr.ID = uint64(q.epoch)<<32 | uint64(q.next&^isReceive)
	*q.slot(q.next) = s
	q.next++
	q.unsignaled++
	if wr.Flags&verbs.Signaled != 0 {
		q.unsignaled = 0
		q.out.signaled()
	}
	q.wr, q.sge = append(q.wr, wr), append(q.sge, sge)
}
