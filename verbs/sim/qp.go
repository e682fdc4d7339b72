package sim

import (
	"slices"
	"syscall"

	"rfs/cgo/ibverbs"
	"rfs/verbs"
	"rfs/verbs/internal/srq"
	"rfs/verbs/soft"
)

// sendReq is a posted send request. Inline data is copied, so that the caller can reuse its memory.
type sendReq struct {
	verbs.SendWR
	sge    []verbs.SGE
	inline []byte
}

// recvReq is a posted receive.
type recvReq struct {
	id  uint64
	sge []verbs.SGE
}

func (p *domain) CreateQP(send, recv verbs.CQProvider, c *verbs.QPCap) (verbs.QPProvider, error) {
	return p.createQP(send, recv, nil, c)
}

func (p *domain) createQP(send, recv verbs.CQProvider, shared *srq.Queue, c *verbs.QPCap) (verbs.QPProvider, error) {
	d := p.d
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	if c.MaxInline > d.cfg.MaxInline {
		return nil, syscall.EINVAL
	}
	if len(d.qps) >= d.cfg.MaxQP {
		return nil, syscall.ENOMEM
	}
	c.MaxInline = d.cfg.MaxInline
	q := &qpair{p: p, cap: *c, send: send.(*soft.CQ), recv: recv.(*soft.CQ), srq: shared}
	// Take the lowest free number, so that numbers are reused immediately, as on a busy device.
	for q.num = max(17, d.takenTo); d.qps[q.num] != nil; q.num++ {
	}
	d.qps[q.num], d.takenTo = q, q.num
	p.qps++
	return q, nil
}

func (q *qpair) Destroy() error {
	d := q.p.d
	d.f.mu.Lock()
	defer d.f.mu.Unlock()
	q.reset()
	d.dropEvents(q.num)
	delete(d.qps, q.num)
	d.takenTo = min(d.takenTo, q.num)
	q.p.qps--
	return nil
}

func (q *qpair) Num() uint32 { return q.num }

func (q *qpair) State() (verbs.QPState, error) {
	q.p.d.f.mu.Lock()
	defer q.p.d.f.mu.Unlock()
	return q.state, nil
}

func (q *qpair) Modify(a *verbs.QPAttr, mask uint32) error {
	q.p.d.f.mu.Lock()
	defer q.p.d.f.mu.Unlock()
	to := verbs.QPState(a.State)
	switch to {
	case verbs.QPReset:
		q.reset()
		return nil
	case verbs.QPError:
		q.fail(0)
		return nil
	}
	if !soft.Allowed(q.state, to, mask) {
		return syscall.EINVAL
	}
	switch to {
	case verbs.QPInit:
		q.access = verbs.Access(a.Access)
	case verbs.QPRTR:
		if int(a.SGIDIndex) >= len(q.p.d.cfg.Addrs) || !a.Global {
			return syscall.EINVAL
		}
		q.dgid, q.sgid = a.DGID, verbs.GIDOf(q.p.d.cfg.Addrs[a.SGIDIndex])
		q.mtu, q.dest, q.rqPSN, q.serve, q.rnrTimer = verbs.MTU(a.PathMTU).Bytes(), a.DestQPN, a.RQPSN, a.MaxDestRd, a.MinRNRTimer
	case verbs.QPRTS:
		q.timeout, q.retries, q.rnrRetries, q.sqPSN, q.reads = a.Timeout, int(a.RetryCount), int(a.RNRRetry), a.SQPSN, a.MaxRdAtomic
	}
	q.state = to
	return nil
}

func (q *qpair) PostSend(wr []verbs.SendWR, sge []verbs.SGE) (int, error) {
	q.p.d.f.mu.Lock()
	defer q.p.d.f.mu.Unlock()
	defer q.kick() // requests before a bad one are sent
	for i := range wr {
		r := sendReq{SendWR: wr[i]}
		n := int(r.NumSGE)
		switch {
		case q.state != verbs.QPRTS && q.state != verbs.QPError, n > len(sge), n > int(q.cap.MaxSendSGE), r.Opcode > ibverbs.WRRead:
			return i, syscall.EINVAL
		case len(q.sq) >= int(q.cap.MaxSendWR):
			return i, syscall.ENOMEM
		}
		r.sge = slices.Clone(sge[:n])
		sge = sge[n:]
		if r.Flags&verbs.Inline != 0 {
			if r.inline = inline(r.sge); len(r.inline) > int(q.cap.MaxInline) || r.Opcode == verbs.OpRead {
				return i, syscall.EINVAL
			}
		}
		q.sq = append(q.sq, r)
	}
	return len(wr), nil
}

func (q *qpair) PostRecv(wr []verbs.RecvWR, sge []verbs.SGE) (int, error) {
	q.p.d.f.mu.Lock()
	defer q.p.d.f.mu.Unlock()
	for i := range wr {
		n := int(wr[i].NumSGE)
		switch {
		case q.state == verbs.QPReset, n > len(sge), n > int(q.cap.MaxRecvSGE):
			return i, syscall.EINVAL
		case len(q.rq) >= int(q.cap.MaxRecvWR):
			return i, syscall.ENOMEM
		}
		q.rq = append(q.rq, recvReq{wr[i].ID, slices.Clone(sge[:n])})
		sge = sge[n:]
	}
	if q.state == verbs.QPError {
		q.flush()
	}
	return len(wr), nil
}
