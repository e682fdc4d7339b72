package server

import (
	"context"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"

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
	buf, err := s.opts.Arena.Get(ctx, n)
	if err != nil {
		q.fail(wire.StatusUnavailable, err)
		return
	}
	defer buf.Release()
	if !q.acquireTokens(q.t.queues.reads, len(b.reads)) {
		return
	}
	b.run(q, buf.Bytes())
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
	reads   []wire.Read
	parts   [wire.MaxRanges]rangePart
	head    []byte
	taken   atomic.Int32 // how many ranges the reader goroutines have claimed
	readers sync.WaitGroup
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

// run reads all ranges into dst. Each range holds a token of the read queue, which is released when the range is
// answered.
func (b *rangeRead) run(q *request, dst []byte) {
	for i := range b.reads {
		p, n := &b.parts[i], b.reads[i].N
		p.Request, p.dst, dst = q.Request, dst[:n], dst[n:]
		_ = p.Reply(wire.StatusInternal, nil, nil, 0)
	}
	b.taken.Store(0)
	b.readers.Add(1)
	b.read(q)
	b.readers.Wait()
	if left := len(b.reads) - int(b.taken.Load()); left > 0 { // after a panic
		q.t.queues.reads.Release(int64(left))
	}
}

// read reads ranges until none is left. Before it reads from a disk, it starts one more reader goroutine. Ranges that
// miss the page cache thus wait for the disk in parallel, while cached ranges finish before many goroutines have
// started.
func (b *rangeRead) read(whole *request) {
	defer b.readers.Done()
	s := whole.s
	defer func() { // the transport recovers only the handler's own goroutine
		if v := recover(); v != nil {
			s.log.Error("bug: the read of a range panicked", "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
		}
	}()
	q, w := requests.Get().(*request), scratches.Get().(*scratch)
	defer requests.Put(q)
	defer scratches.Put(w)
	defer q.leaveQueue()
	q.ctx, q.s, q.t, q.op, q.others = whole.ctx, s, whole.t, whole.op, nil
	for last := !whole.t.store.OnDisk(); ; last = true {
		i := int(b.taken.Add(1)) - 1
		if i >= len(b.reads) {
			return
		}
		if !last && i+1 < len(b.reads) {
			b.readers.Add(1)
			go b.read(whole)
		}
		r, p := &b.reads[i], &b.parts[i]
		if q.Request, q.c, q.queue = p, r.Common, q.t.queues.reads; s.admitRead(q.ctx, q, nil) {
			s.readMerged(q, r, w, nil, p.dst)
		}
	}
}
