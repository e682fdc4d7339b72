package stripeio

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A Batch is the first try of many short reads, with one READ for each target. It is the first round of their fetches and no more:
// Object.Read has to repeat a read that needs a rebuild, a new map, the slot's leader, or patience. One goroutine uses a Batch, once.
type Batch struct {
	ts       *Targets
	reads    []batchRead
	messages []*message // beyond its length are those of earlier batches
	open     map[rfs.TargetID]*message
	sending  sync.WaitGroup
}

// A batchRead is the arguments of Object.Read, and the fetch.
type batchRead struct {
	id    int
	fetch *Fetch
	in    int64
	p     []byte
	must  Expected
	left  atomic.Int32 // pieces without an answer
}

// A message is a READ of ranges.
type message struct {
	to       rfs.TargetID
	ranges   []messageRange
	bytes    uint32
	hdr, rep []byte
	buf      transport.Buf // it lasts as long as the batch: a read may wait for its piece from another target
}

// A messageRange is a piece of a read. It is that piece's buffer, which the message owns.
type messageRange struct {
	read, shard int
	place       []byte
}

func (r *messageRange) Bytes() []byte { return r.place }
func (*messageRange) Retain()         {}
func (*messageRange) Release()        {}

var batches = sync.Pool{New: func() any { return &Batch{open: map[rfs.TargetID]*message{}} }}

// NewBatch returns an empty batch, of which the caller must call Run. It returns nil if a target may not know READs of ranges.
func (ts *Targets) NewBatch() *Batch {
	if !ts.Map().Has(placement.Version3) {
		return nil
	}
	b := batches.Get().(*Batch)
	b.ts = ts
	return b
}

// Add takes a read with the arguments of Object.Read, if it is short, and its targets are up and fast.
func (b *Batch) Add(ctx context.Context, id int, o *Object, stripe uint32, in int64, p []byte, must Expected) bool {
	if len(p) > smallRead {
		return false
	}
	r, _ := o.newFetch(stripe, in, len(p))
	ok := r.remap(ctx) == nil && r.slowAfter() <= b.ts.cfg.SlowRead
	for i := 0; i < len(r.pieces) && ok; i++ {
		ok = r.pieces[i].state != pieceIdle || r.m.Readable(r.slot, i) && !r.slow.Has(uint8(i))
	}
	if !ok {
		r.Free()
		return false
	}
	n := len(b.reads)
	b.reads = append(b.reads, batchRead{id: id, fetch: r, in: in, p: p, must: must})
	for i := range r.pieces {
		if pc := &r.pieces[i]; pc.state == pieceIdle {
			req := wire.Read{Common: r.common(uint8(i)), Off: pc.off, N: pc.end - pc.off}
			m := b.messageFor(&req)
			m.hdr, m.ranges, m.bytes = wire.AppendReadRange(m.hdr, &req), append(m.ranges, messageRange{read: n, shard: i}), m.bytes+req.N
			b.reads[n].left.Add(1)
		}
	}
	return true
}

// messageFor returns a message to the target of a READ that has room for its range.
func (b *Batch) messageFor(req *wire.Read) *message {
	m := b.open[req.Target]
	if m != nil && len(m.ranges) < wire.MaxRanges && m.bytes+req.N <= wire.MaxRangeBytes {
		return m
	}
	if n := len(b.messages); n < cap(b.messages) && b.messages[:n+1][n] != nil {
		m = b.messages[:n+1][n]
	} else {
		m = new(message)
	}
	hdr := wire.AppendRead(m.hdr[:0], &wire.Read{Common: wire.Common{Target: req.Target, Flags: wire.FlagRanges, Session: req.Session}})
	*m = message{to: req.Target, ranges: m.ranges[:0], hdr: hdr, rep: m.rep[:0]}
	b.messages, b.open[m.to] = append(b.messages, m), m
	return m
}

// A Reader hears of the reads of a batch, by the ids from Add. Its methods are called from several goroutines.
type Reader interface {
	// Wants reports whether the bytes that have just come for a read may be used.
	Wants(id int) bool
	// Done ends a read, as soon as its own targets have answered. With ok its buffer has the bytes; else that is unchanged.
	Done(id int, ok bool)
}

// Run sends the messages, and returns when all reads are done.
func (b *Batch) Run(ctx context.Context, to Reader) {
	defer b.free()
	if len(b.messages) == 0 {
		return
	}
	ctx, cancel := context.WithTimeoutCause(ctx, b.ts.cfg.SlowRead, errSlow)
	defer cancel()
	defer b.sending.Wait()
	for _, m := range b.messages[1:] {
		b.sending.Add(1)
		go func() {
			defer b.sending.Done()
			b.exchange(ctx, m, to)
		}()
	}
	b.exchange(ctx, b.messages[0], to)
}

// exchange sends a message, and ends each read whose last piece it brings.
func (b *Batch) exchange(ctx context.Context, m *message, to Reader) {
	answers, payload := b.send(ctx, m)
	for i := range m.ranges {
		x := &m.ranges[i]
		read := &b.reads[x.read]
		r, pc := read.fetch, &read.fetch.pieces[x.shard]
		if len(answers) > 0 {
			x.place, payload = payload[:pc.end-pc.off], payload[pc.end-pc.off:]
			pc.buf = x
			answers = r.takeAnswer(pc, m.to, answers)
		}
		if read.left.Add(-1) > 0 {
			continue
		}
		ok := !r.any(pieceIdle) && !r.absent(read.in, len(read.p), read.must) && to.Wants(read.id)
		if ok {
			r.copyTo(read.p, read.in)
		}
		to.Done(read.id, ok)
	}
}

// send returns the target's answers and their payload, or nothing. It never waits for memory: other batches keep theirs while they wait.
func (b *Batch) send(ctx context.Context, m *message) (answers, payload []byte) {
	ts, mem := b.ts, &b.ts.cfg.Memory
	if !mem.ReadShare.TryAcquire(stripebuf.ClassSize(m.bytes)) {
		return nil, nil
	}
	buf, ok := mem.Read.TryGet(int(m.bytes))
	if !ok {
		mem.ReadShare.Release(stripebuf.ClassSize(m.bytes))
		return nil, nil
	}
	m.buf = buf
	rep, err := ts.readAs(ctx, sizeClass(smallRead), m.to, m.hdr, buf, m.rep)
	switch {
	case err == nil:
		m.rep = rep.Header
	case errors.Is(context.Cause(ctx), errSlow):
		ts.counts.Hedged.Inc()
	default:
		ts.report(m.to, err)
	}
	if err != nil || rep.Status != wire.StatusOK || rep.Pushed != int(m.bytes) {
		return nil, nil
	}
	return rep.Header, buf.Bytes()
}

// takeAnswer marks a piece as read if the first of the answers brings its bytes, and returns the other answers.
func (r *Fetch) takeAnswer(pc *piece, from rfs.TargetID, answers []byte) (rest []byte) {
	a, rest, err := wire.DecodeRangeAnswer(answers, pc.end-pc.off)
	if err == nil && a.Status == wire.StatusOK && r.check(pc, from, transport.Reply{Header: a.Header, Pushed: a.Pushed}) == nil {
		r.earn()
		pc.state = pieceRead
	}
	return rest
}

func (b *Batch) free() {
	for i := range b.reads {
		b.reads[i].fetch.Free()
	}
	for _, m := range b.messages {
		if m.buf != nil {
			m.buf.Release()
			b.ts.cfg.Memory.ReadShare.Release(stripebuf.ClassSize(m.bytes))
		}
	}
	clear(b.reads)
	clear(b.open)
	b.ts, b.reads, b.messages = nil, b.reads[:0], b.messages[:0]
	batches.Put(b)
}
