package sim

import (
	"rfs/verbs"
	"rfs/verbs/internal/srq"
)

// sharedQueue implements verbs.SRQProvider.
type sharedQueue struct {
	*srq.Queue
	p *domain
}

// CreateSRQ implements verbs.Sharer.
func (p *domain) CreateSRQ(depth int) (verbs.SRQProvider, error) {
	return sharedQueue{srq.New(depth), p}, nil
}

func (s sharedQueue) CreateQP(send, recv verbs.CQProvider, c *verbs.QPCap) (verbs.QPProvider, error) {
	return s.p.createQP(send, recv, s.Queue, c)
}

// hasReceive reports whether the queue pair has a receive. It takes one from its shared queue if necessary.
func (q *qpair) hasReceive() bool {
	if len(q.rq) == 0 && q.srq != nil {
		if id, sge, ok := q.srq.Take(); ok {
			q.rq = append(q.rq, recvReq{id, []verbs.SGE{sge}})
		}
	}
	return len(q.rq) > 0
}
