package rdma

import (
	"errors"
	"sync/atomic"

	"rfs/transport"
	"rfs/verbs"
)

// An inbox is the memory of a receive queue, in slots of transport.MaxMessage bytes. Once messages can arrive, it
// belongs to the poller.
type inbox struct {
	buffer
	d     *device
	epoch uint32
	queue receiveQueue
	wr    []verbs.RecvWR // receives to be posted again
	sge   []verbs.SGE
}

// A receiveQueue is a verbs.QP or a verbs.SRQ.
type receiveQueue interface {
	PostRecv(wr []verbs.RecvWR, sge []verbs.SGE) (int, error)
}

// open gets the memory for a multiple of receiveBatch slots, and posts them. The caller releases it, also on error.
func (b *inbox) open(d *device, epoch uint32, queue receiveQueue, slots int) (err error) {
	b.d, b.epoch, b.queue = d, epoch, queue
	b.buffer, err = d.messageBuffer(slots * transport.MaxMessage)
	for slot := 0; slot < slots && err == nil; slot++ {
		_, err = b.free(uint32(slot))
	}
	return err
}

func slotOf(w *verbs.WC) uint32 { return uint32(w.ID) &^ isReceive }

func (b *inbox) slot(i uint32) []byte { return b.mem[i*transport.MaxMessage:][:transport.MaxMessage] }

// free adds a slot to the next batch of receives. It returns how many receives it has posted.
func (b *inbox) free(slot uint32) (int, error) {
	b.wr = append(b.wr, verbs.RecvWR{ID: uint64(b.epoch)<<32 | isReceive | uint64(slot), NumSGE: 1})
	b.sge = append(b.sge, verbs.SGE{Addr: addrOf(b.slot(slot)), Length: transport.MaxMessage, LKey: b.key})
	if len(b.wr) < receiveBatch {
		return 0, nil
	}
	n, err := b.queue.PostRecv(b.wr, b.sge)
	b.d.f.stats.calls.Add(1)
	b.wr, b.sge = b.wr[:0], b.sge[:0]
	return n, err
}

const (
	poolReceives = 512
	poolUsers    = 1024 // the most queue pairs of a pool
)

// A pool is a shared receive queue. Its peers have more credits than it has receives. If the poller falls so far
// behind that none is left, their devices repeat the messages.
//
// A queue pair that ends in the middle of a message may take a receive with it (see verbs.SRQ). Nothing proves that,
// so the slot is never posted again. Instead a pool that may have lost half of its slots gets no new queue pairs. A
// device uses the receives in turn, so a slot counts as lost while it has missed the last two rounds.
type pool struct {
	inbox
	srq   *verbs.SRQ
	users int          // guarded by groups.mu
	doubt atomic.Int32 // the slots that were lost at the last count, plus the queue pairs that have left since

	// These fields belong to the poller, and cover the time since the last count.
	seen            [poolReceives]bool
	distinct, total int32
}

func newPool(g *group) (*pool, error) {
	srq, err := g.d.pd.CreateSRQ(g.cq, poolReceives)
	if err != nil {
		return nil, err
	}
	p := &pool{srq: srq}
	g.d.f.stats.srqs.Add(1)
	if err := p.open(g.d, g.d.f.epoch.Add(1), srq, poolReceives); err != nil {
		return nil, errors.Join(err, p.close())
	}
	return p, nil
}

func (p *pool) hasRoom() bool { return p.users < poolUsers && p.doubt.Load() < poolReceives/2 }

// recycle frees the slot of a receive that has completed, with or without an error.
func (p *pool) recycle(slot uint32) error {
	if !p.seen[slot] {
		p.seen[slot] = true
		p.distinct++
	}
	if p.total++; p.distinct == poolReceives || p.total == 2*poolReceives {
		p.doubt.Store(poolReceives - p.distinct)
		p.seen, p.distinct, p.total = [poolReceives]bool{}, 0, 0
	}
	_, err := p.free(slot)
	return err
}

func (p *pool) close() error {
	p.d.f.stats.srqs.Add(-1)
	if err := p.srq.Close(); err != nil {
		return err // the device may still use the memory, so it is never released
	}
	p.release()
	return nil
}
