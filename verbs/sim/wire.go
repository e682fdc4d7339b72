package sim

import (
	"time"

	"rfs/verbs"
	"rfs/verbs/internal/srq"
	"rfs/verbs/soft"
)

// qpair is an RC queue pair. It sends the requests of sq one after the other, the head first:
//
//	posted -> head -> attempt -> acknowledged: completed if signalled
//	                     |  lost: repeated after the timeout, up to RetryCount times
//	                     |  receiver not ready: repeated after its timer, up to RNRRetry times
//	                     +- refused: completed with the status; the queue pair goes to ERR, the rest is flushed
type qpair struct {
	p          *domain
	num        uint32
	cap        verbs.QPCap
	send, recv *soft.CQ
	srq        *srq.Queue // or nil
	state      verbs.QPState
	access     verbs.Access

	// The path, set by the changes to RTR and RTS.
	sgid, dgid       verbs.GID
	dest             uint32
	mtu              int
	rqPSN, sqPSN     uint32 // the next PSN expected from the peer, and the PSN of sq[0]
	serve, reads     uint8
	timeout          uint8
	rnrTimer         uint8
	retries          int
	rnrRetries       int
	tried, rnr, made int // for sq[0]: retries, receiver-not-ready pauses, and all attempts
	waiting          bool
	running          bool
	timer            *time.Timer
	epoch            int // counts resets: timers and goroutines of an earlier epoch do nothing

	sq []sendReq
	rq []recvReq
}

func (q *qpair) reset() {
	q.stop()
	q.epoch++
	q.state, q.sq, q.rq = verbs.QPReset, nil, nil
	q.tried, q.rnr, q.made = 0, 0, 0
}

func (q *qpair) stop() {
	if q.timer != nil && q.timer.Stop() {
		q.p.d.f.work.Done()
	}
	q.timer, q.waiting = nil, false
}

// fail moves the queue pair to ERR. It raises the event e unless e is 0.
func (q *qpair) fail(e verbs.EventType) {
	if q.state == verbs.QPReset {
		return
	}
	if q.state != verbs.QPError && e != 0 {
		q.p.d.event(verbs.EventProvided{Type: e, QPN: q.num})
	}
	q.stop()
	q.epoch++
	q.state = verbs.QPError
	q.flush()
}

// flush completes all requests, also unsignalled ones.
func (q *qpair) flush() {
	for i := range q.sq {
		complete(q.send, q.num, q.sq[i].ID, verbs.StatusFlush, 0, 0, nil)
	}
	for i := range q.rq {
		complete(q.recv, q.num, q.rq[i].id, verbs.StatusFlush, 0, 0, nil)
	}
	q.sq, q.rq = nil, nil
}

// kick makes the queue pair send its requests. The network's lock is held.
func (q *qpair) kick() {
	switch {
	case q.state == verbs.QPError:
		q.flush()
	case q.state == verbs.QPRTS && !q.running && !q.waiting && len(q.sq) > 0:
		q.running = true
		q.p.d.f.work.Add(1)
		go q.run(q.epoch)
	}
}

// run sends requests until the queue is empty or must wait. Between two messages it releases the
// network's lock for others.
func (q *qpair) run(epoch int) {
	f := q.p.d.f
	defer f.work.Done()
	f.mu.Lock()
	defer f.mu.Unlock()
	for q.epoch == epoch && !q.waiting && len(q.sq) > 0 {
		q.attempt()
		f.mu.Unlock()
		f.mu.Lock()
	}
	q.running = false
	if q.epoch != epoch {
		q.kick() // the queue pair was reset and is used again
	}
}

// again retries the request at the head of sq after d.
func (q *qpair) again(d time.Duration) {
	q.waiting = true
	epoch, f := q.epoch, q.p.d.f
	f.work.Add(1)
	q.timer = time.AfterFunc(d, func() {
		defer f.work.Done()
		f.mu.Lock()
		defer f.mu.Unlock()
		if q.epoch == epoch && q.waiting {
			q.waiting, q.timer = false, nil
			q.kick()
		}
	})
}

// attempt sends the head once.
func (q *qpair) attempt() {
	f, r := q.p.d.f, &q.sq[0]
	a := Attempt{Device: q.p.d.cfg.Name, QPN: q.num, PSN: q.sqPSN, Opcode: r.Opcode, ID: r.ID, Length: r.length(), Packet: min(r.length(), q.mtu), Attempt: q.made}
	var v Verdict
	if f.fault != nil {
		v = f.fault(a)
	}
	q.made++
	// The local memory must be in regions of this side.
	want := verbs.Access(0)
	if r.Opcode == verbs.OpRead {
		want = verbs.LocalWrite
	}
	local, registered := [][]byte{r.inline}, true
	if r.Flags&verbs.Inline == 0 {
		local, registered = q.p.scatter(r.sge, want)
	}
	switch peer := q.peer(); {
	case v.Delay > 0:
		q.again(v.Delay)
	case v.Status != 0:
		q.refused(v.Status)
	case a.Length > int(q.p.d.cfg.MaxMsg):
		q.refused(verbs.StatusLocLen)
	case !registered:
		q.refused(verbs.StatusLocProt)
	case r.Opcode == verbs.OpRead && q.reads == 0:
		q.refused(verbs.StatusLocQPOp)
	case v.Drop || peer == nil:
		q.lost()
	default:
		q.deliver(peer, local, v)
	}
}

// deliver passes the request at the head of sq to the peer, and acts on the answer.
func (q *qpair) deliver(peer *qpair, local [][]byte, v Verdict) {
	r := &q.sq[0]
	ans := peer.arrive(q, r, local, v.Flip)
	if v.Repeat && ans == ack {
		ans = peer.arrive(q, r, local, 0)
	}
	switch {
	case ans == silence || v.DropAck && ans == ack:
		q.lost()
	case ans == outOfOrder:
		if q.tried++; q.tried > q.retries {
			q.refused(verbs.StatusRetryExc)
		}
	case ans == notReady:
		if q.rnr++; q.rnr > q.rnrRetries && q.rnrRetries != 7 {
			q.refused(verbs.StatusRNRRetryExc)
			return
		}
		q.again(soft.RNRPause(peer.rnrTimer))
	case ans == ack:
		q.done(r.length())
	default:
		q.refused(verbs.Status(ans))
	}
}

// peer returns the queue pair at the other end, or nil if it cannot respond.
func (q *qpair) peer() *qpair {
	for _, d := range q.p.d.f.devs {
		p := d.qps[q.dest]
		connected := p != nil && p.sgid == q.dgid && p.dgid == q.sgid && p.dest == q.num
		if connected && q.p.d.up && d.up && (p.state == verbs.QPRTR || p.state == verbs.QPRTS) {
			return p
		}
	}
	return nil
}

// lost repeats the head after the timeout, or gives up.
func (q *qpair) lost() {
	if q.tried++; q.tried > q.retries {
		q.refused(verbs.StatusRetryExc)
		return
	}
	q.again(4096 * time.Nanosecond << q.timeout)
}

// refused completes the head with an error, and flushes the rest.
func (q *qpair) refused(st verbs.Status) {
	r := q.sq[0]
	q.sq = q.sq[1:]
	complete(q.send, q.num, r.ID, st, 0, 0, nil)
	q.fail(0)
}

// done completes the head.
func (q *qpair) done(n int) {
	r := q.sq[0]
	q.sq = q.sq[1:]
	if len(q.sq) == 0 {
		q.sq = nil
	}
	q.sqPSN = (q.sqPSN + q.packets(n)) & psnMask
	q.tried, q.rnr, q.made = 0, 0, 0
	if r.Flags&verbs.Signaled != 0 {
		complete(q.send, q.num, r.ID, verbs.StatusSuccess, soft.Opcode(r.Opcode), n, nil)
	}
}

const psnMask = 1<<24 - 1

// packets returns how many PSNs a message of n bytes takes.
func (q *qpair) packets(n int) uint32 { return max(1, uint32((n+q.mtu-1)/q.mtu)) }

func (r *sendReq) length() int {
	n := 0
	for _, s := range r.sge {
		n += int(s.Length)
	}
	return n
}

// An answer is a responder's reaction: one of the constants below, or a verbs.Status if it refuses the request.
type answer int

const (
	ack answer = -1 - iota
	silence
	outOfOrder
	notReady
)

// arrive executes a request at its responder.
func (p *qpair) arrive(q *qpair, r *sendReq, local [][]byte, flip int) answer {
	n := r.length()
	if ahead := (q.sqPSN - p.rqPSN) & psnMask; ahead != 0 {
		if ahead < 1<<23 {
			return outOfOrder
		}
		// A duplicate is acknowledged. Only a READ is executed again.
		if r.Opcode == verbs.OpRead {
			return p.read(r, local, n, 0)
		}
		return ack
	}
	var ans answer
	switch r.Opcode {
	case verbs.OpRead:
		ans = p.read(r, local, n, flip)
	case verbs.OpWrite:
		ans = p.write(r, local, n, flip)
	case verbs.OpWriteImm:
		if !p.hasReceive() {
			return notReady
		}
		if ans = p.write(r, local, n, flip); ans == ack {
			p.received(verbs.StatusSuccess, verbs.WCRecvWriteImm, n, &r.Imm)
		}
	default:
		ans = p.receive(r, local, n, flip)
	}
	if ans == ack {
		p.rqPSN = (p.rqPSN + q.packets(n)) & psnMask
	}
	return ans
}

func (p *qpair) read(r *sendReq, local [][]byte, n, flip int) answer {
	if p.serve == 0 {
		p.fail(verbs.EventQPReqError)
		return answer(verbs.StatusRemInvReq)
	}
	src, ok := p.p.d.mem.Reach(p.p, r.RKey, r.RemoteAddr, n, verbs.RemoteRead)
	if n > 0 && (!ok || p.access&verbs.RemoteRead == 0) {
		p.fail(verbs.EventQPAccess)
		return answer(verbs.StatusRemAccess)
	}
	fill(local, [][]byte{src}, flip)
	return ack
}

func (p *qpair) write(r *sendReq, local [][]byte, n, flip int) answer {
	dst, ok := p.p.d.mem.Reach(p.p, r.RKey, r.RemoteAddr, n, verbs.RemoteWrite)
	if n > 0 && (!ok || p.access&verbs.RemoteWrite == 0) {
		p.fail(verbs.EventQPAccess)
		return answer(verbs.StatusRemAccess)
	}
	fill([][]byte{dst}, local, flip)
	return ack
}

func (p *qpair) receive(r *sendReq, local [][]byte, n, flip int) answer {
	if !p.hasReceive() {
		return notReady
	}
	dst, ok := p.p.scatter(p.rq[0].sge, verbs.LocalWrite)
	capacity := 0
	for _, b := range dst {
		capacity += len(b)
	}
	switch {
	case !ok:
		p.received(verbs.StatusLocProt, 0, 0, nil)
		p.fail(verbs.EventQPFatal)
		return answer(verbs.StatusRemOp)
	case n > capacity:
		p.received(verbs.StatusLocLen, 0, 0, nil)
		p.fail(verbs.EventQPReqError)
		return answer(verbs.StatusRemInvReq)
	}
	fill(dst, local, flip)
	var imm *uint32
	if r.Opcode == verbs.OpSendImm {
		imm = &r.Imm
	}
	p.received(verbs.StatusSuccess, verbs.WCRecv, n, imm)
	return ack
}

// received completes the oldest receive.
func (p *qpair) received(st verbs.Status, opcode uint32, n int, imm *uint32) {
	id := p.rq[0].id
	p.rq = p.rq[1:]
	complete(p.recv, p.num, id, st, opcode, n, imm)
}

// fill copies the pieces of src into those of dst, and flips one bit if flip is not 0.
func fill(dst, src [][]byte, flip int) {
	at := 0
	for len(dst) > 0 && len(src) > 0 {
		n := copy(dst[0], src[0])
		if bit := flip - 1; bit >= at*8 && bit < (at+n)*8 {
			dst[0][bit/8-at] ^= 1 << (bit % 8)
		}
		at += n
		dst[0], src[0] = dst[0][n:], src[0][n:]
		if len(src[0]) == 0 {
			src = src[1:]
			continue
		}
		if len(dst[0]) == 0 {
			dst = dst[1:]
		}
	}
}
