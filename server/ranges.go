package server

import (
	"context"
	"fmt"
	"sync"

	"rfs/chunkstore"
	"rfs/transport"
	"rfs/transport/wire"
)

// readRanges answers a READ of many ranges. Each range is checked and read like a separate READ, and the results are
// combined into one reply.
func (s *Server) readRanges(ctx context.Context, q *request) {
	b := rangeReads.Get().(*rangeRead)
	defer rangeReads.Put(b)
	var n int
	var err error
	if b.reads, n, err = wire.DecodeReadRanges(q.Header(), b.reads[:0]); err == nil && n > q.CapLen() {
		err = fmt.Errorf("READ of %d bytes into %d", n, q.CapLen())
	}
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	buf, err := q.buffer(n)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	defer buf.Release()
	if !b.run(q, buf.Bytes()) {
		return
	}
	b.head = b.head[:0]
	for i := range b.reads {
		p := &b.parts[i]
		clear(p.dst[p.answer.Pushed:]) // do not leak other files' data from the arena
		b.head = wire.AppendRangeAnswer(b.head, p.answer)
		p.Request, p.dst = nil, nil
	}
	q.push(wire.StatusOK, b.head, buf, n)
}

// A rangeRead holds the state of a READ of many ranges. It is pooled and reused.
type rangeRead struct {
	reads  []wire.Read
	parts  [wire.MaxRanges]rangePart
	head   []byte
	batch  [wire.MaxRanges]chunkstore.BatchRead // the admitted ranges
	places [wire.MaxRanges]int                  // the index in reads of each of those
}

var rangeReads = sync.Pool{New: func() any { return new(rangeRead) }}

// A rangePart stands in for the transport's request while one range is read, and captures the reply.
type rangePart struct {
	transport.Request
	dst    []byte
	answer wire.RangeAnswer
}

func (p *rangePart) Reply(st wire.Status, hdr []byte, _ transport.Buf, n int) error {
	p.answer = wire.RangeAnswer{Status: st, Header: append(p.answer.Header[:0], hdr...), Pushed: n}
	return nil
}

// run reads the ranges into dst as one batch, and leaves an answer in each part. It returns false if the request was
// cancelled while it waited for the disk's queue, and has been answered.
func (b *rangeRead) run(whole *request, dst []byte) bool {
	t, tokens := whole.t, whole.t.tokensFor(len(b.reads))
	if !whole.enterDisk(len(dst), len(b.reads)) || !whole.acquireTokens(t.queues.reads, tokens) {
		return false
	}
	defer whole.leaveQueue()
	q, w := requests.Get().(*request), scratches.Get().(*scratch)
	defer requests.Put(q)
	defer scratches.Put(w)
	q.ctx, q.s, q.t, q.op, q.others = whole.ctx, whole.s, t, whole.op, nil
	n, admittedBy := 0, q.s.cmap.Load()
	for i := range b.reads {
		r, p := &b.reads[i], &b.parts[i]
		p.Request, p.dst, dst = whole.Request, dst[:r.N], dst[r.N:]
		if q.Request, q.c = p, r.Common; q.s.admitRead(q.ctx, q, nil) {
			x := &b.batch[n]
			x.Key, x.At, x.Dst = r.Key, chunkstore.ReadAt{Off: r.Off, N: r.N, CRCs: x.Result.CRCs}, p.dst
			b.places[n] = i
			n++
		}
	}
	t.store.ReadBatch(b.batch[:n])
	for j, i := range b.places[:n] {
		q.Request, q.c = &b.parts[i], b.reads[i].Common
		// While a later range waited for a new map, this one's slot may have moved away, and its shards have gone.
		if q.s.cmap.Load() == admittedBy || q.s.admitRead(q.ctx, q, nil) {
			q.answerRead(w, &b.batch[j].Result, b.batch[j].Err, nil)
		}
	}
	return true
}
