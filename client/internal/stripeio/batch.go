package stripeio

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/internal/mountapi/ring"
	"rfs/internal/observe/flow"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A Batch is a first attempt at many short reads, with one READ for each target. It does only the first round of a
// Fetch. A read that needs a rebuild, a new map or the slot's leader must be retried with Object.Read. A Batch is used
// once, by one goroutine.
type Batch struct {
	ts       *Targets
	m        *placement.Map
	reads    []batchRead
	parts    []batchPart
	messages []*message                // the spare capacity keeps earlier batches' messages for reuse
	open     map[rfs.TargetID]*message // the latest message to each target
	fast     map[rfs.TargetID]bool
	asked    []rfs.TargetID // the targets of the messages
	detour   detour         // the detour of the slot expected to be slowest, used for the whole batch
	sending  sync.WaitGroup
}

// A batchRead is the arguments of Object.Read.
type batchRead struct {
	id       int
	obj      *Object
	stripe   uint32
	in       int64
	p        []byte
	must     Expected
	from, to int          // the read's parts are Batch.parts[from:to]
	left     atomic.Int32 // parts without an answer
}

// A batchPart is the part of a read that lies in one cell.
type batchPart struct {
	read   int
	shard  uint8
	off, n uint32 // offset and length in the shard
	got    []byte // points into a message's buffer; nil until the bytes arrive
}

// A message is a READ with a range for each of its parts.
type message struct {
	to       rfs.TargetID
	parts    []int
	ready    []*batchRead // the reads whose last answer this message has brought
	bytes    uint32
	hdr, rep []byte
	buf      transport.Buf // kept until the batch ends, since a read may still wait for another target

	// Scratch space for checking each answer as if it were a fetch of one piece.
	fetch    Fetch
	piece    [1]piece
	rangeBuf rangeBuf
}

// A rangeBuf is the part of a message's buffer for one range.
type rangeBuf []byte

func (p *rangeBuf) Bytes() []byte { return *p }
func (*rangeBuf) Retain()         {}
func (*rangeBuf) Release()        {}

var batches = sync.Pool{New: func() any { return &Batch{open: map[rfs.TargetID]*message{}, fast: map[rfs.TargetID]bool{}} }}

// NewBatch returns an empty batch, and the caller must call its Run. It returns nil if the cluster is too old for
// READs of several ranges.
func (ts *Targets) NewBatch() *Batch {
	m := ts.Map()
	if !m.Has(withRangeReads) {
		return nil
	}
	b := batches.Get().(*Batch)
	b.ts, b.m = ts, m
	return b
}

// Add adds a read with the arguments of Object.Read. It returns false unless the read is short, and its targets are up
// and fast.
func (b *Batch) Add(id int, o *Object, stripe uint32, in int64, p []byte, must Expected) bool {
	_, slot, err := b.m.Slot(o.Layout, stripe)
	if err != nil || len(p) > ring.ShortRead {
		return false
	}
	read, from, ok := len(b.reads), len(b.parts), true
	stripebuf.EachPiece(o.Layout, in, len(p), func(shard uint8, off uint32, _, n int) {
		ok = ok && b.m.Readable(slot, int(shard)) && b.isFast(o, slot, shard)
		b.parts = append(b.parts, batchPart{read: read, shard: shard, off: off, n: uint32(n)})
	})
	if !ok {
		b.parts = b.parts[:from]
		return false
	}
	b.reads = append(b.reads, batchRead{id: id, obj: o, stripe: stripe, in: in, p: p, must: must, from: from, to: len(b.parts)})
	b.reads[read].left.Store(int32(len(b.parts) - from))
	for i := from; i < len(b.parts); i++ {
		x := &b.parts[i]
		off, end := blocksAround(x.off, x.off+x.n)
		req := wire.Read{Common: o.common(slot, stripe, x.shard), Off: off, N: end - off}
		m := b.messageFor(&req)
		m.hdr, m.parts, m.bytes = wire.AppendReadRange(m.hdr, &req), append(m.parts, i), m.bytes+req.N
		o.Count(flow.Fetched, int(req.N))
	}
	return true
}

// isFast reports whether a Fetch would ask this member of the slot instead of reading around it. The result is cached
// per target for the batch.
func (b *Batch) isFast(o *Object, slot *placement.Slot, shard uint8) bool {
	fast, known := b.fast[slot.Members[shard]]
	if !known {
		r, _ := o.newFetch(0, 0, 1)
		defer r.Free()
		r.m, r.slot = b.m, slot
		r.forecast()
		if fast = !r.slow.Has(shard); fast && r.slowAfter() > b.detour.after {
			b.detour = r.detour()
		}
		b.fast[slot.Members[shard]] = fast
	}
	return fast
}

// messageFor returns a message to req's target that has room for req's range.
func (b *Batch) messageFor(req *wire.Read) *message {
	m := b.open[req.Target]
	if m != nil && len(m.parts) < wire.MaxRanges && m.bytes+req.N <= wire.MaxRangeBytes {
		return m
	}
	if n := len(b.messages); n < cap(b.messages) && b.messages[:n+1][n] != nil {
		m = b.messages[:n+1][n]
	} else {
		m = new(message)
	}
	m.to, m.parts, m.bytes = req.Target, m.parts[:0], 0
	m.hdr = wire.AppendRead(m.hdr[:0], &wire.Read{Common: wire.Common{Target: m.to, Flags: wire.FlagRanges, Session: req.Session}})
	b.messages, b.asked, b.open[m.to] = append(b.messages, m), append(b.asked, m.to), m
	return m
}

// A Reader receives the results of a batch's reads, identified by the ids passed to Add. Its methods are called from
// several goroutines.
type Reader interface {
	// Wants reports whether the bytes that have just come for a read may be used. like is -1, or a read that Wants has
	// accepted since these bytes came.
	Wants(id, like int) bool
	// Done is called as soon as the read's own targets have answered. If ok is true, the read's buffer holds the
	// bytes. Otherwise the buffer is unchanged.
	Done(id int, ok bool)
}

// Run sends the messages, and returns when all reads are done.
func (b *Batch) Run(ctx context.Context, to Reader) {
	defer b.free()
	if len(b.messages) == 0 {
		return
	}
	ctx, w := b.ts.watch(ctx, b.detour, b.asked...)
	defer w.end()
	defer b.sending.Wait()
	for _, m := range b.messages[1:] {
		b.sending.Add(1)
		b.ts.work.Start(func() {
			defer b.sending.Done()
			b.exchange(ctx, m, to)
		})
	}
	b.exchange(ctx, b.messages[0], to)
}

// exchange sends a message, and completes each read that was waiting only for this answer.
func (b *Batch) exchange(ctx context.Context, m *message, to Reader) {
	answers, payload := b.send(ctx, m)
	m.ready = m.ready[:0]
	for _, i := range m.parts {
		read := &b.reads[b.parts[i].read]
		if len(answers) > 0 {
			answers, payload = m.acceptAnswer(b, i, answers, payload)
		}
		if read.left.Add(-1) == 0 {
			m.ready = append(m.ready, read)
		}
	}
	like := -1
	for _, read := range m.ready {
		ok := b.hasCome(read) && to.Wants(read.id, like)
		if ok {
			b.deliver(read)
			like = read.id
		}
		to.Done(read.id, ok)
	}
}

// send returns the target's answers and their payload, or nil on failure. It never waits for memory, because batches
// hold on to their memory while they wait and could deadlock.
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
	rep, err := ts.readAs(ctx, sizeClass(ring.ShortRead), m.to, m.hdr, buf, m.rep)
	switch {
	case err == nil:
		m.rep = rep.Header
	case wasSlow(ctx):
		ts.counts.Hedged.Inc()
	default:
		ts.report(m.to, err)
	}
	if err != nil || rep.Status != wire.StatusOK || rep.Pushed != int(m.bytes) {
		return nil, nil
	}
	return rep.Header, buf.Bytes()
}

// acceptAnswer consumes the first of the answers, and gives its bytes to part i if they pass the checks of a fetch. It
// returns the remaining answers and payload.
func (m *message) acceptAnswer(b *Batch, i int, answers, payload []byte) (_, _ []byte) {
	x, r, pc := &b.parts[i], &m.fetch, &m.piece[0]
	read := &b.reads[x.read]
	r.ts, r.obj, r.stripe, r.pieces, r.class = b.ts, read.obj, read.stripe, m.piece[:], sizeClass(ring.ShortRead)
	pc.shard, pc.buf = x.shard, &m.rangeBuf
	pc.off, pc.end = blocksAround(x.off, x.off+x.n)
	m.rangeBuf = payload[:pc.end-pc.off]
	a, answers, err := wire.DecodeRangeAnswer(answers, pc.end-pc.off)
	if err == nil && a.Status == wire.StatusOK && r.check(pc, m.to, transport.Reply{Header: a.Header, Pushed: a.Pushed}) == nil && !r.absent(read.in, len(read.p), read.must) {
		r.earn()
		x.got = m.rangeBuf[x.off-pc.off:][:x.n]
	}
	return answers, payload[len(m.rangeBuf):]
}

// hasCome reports whether all bytes of a read have come.
func (b *Batch) hasCome(read *batchRead) bool {
	return !slices.ContainsFunc(b.parts[read.from:read.to], func(x batchPart) bool { return x.got == nil })
}

// deliver copies the bytes of a read to its buffer.
func (b *Batch) deliver(read *batchRead) {
	parts := b.parts[read.from:read.to]
	for i, p := 0, read.p; i < len(parts); i++ {
		p = p[copy(p, parts[i].got):]
	}
	b.ts.counts.Copied.Add(int64(len(read.p)))
}

func (b *Batch) free() {
	for _, m := range b.messages {
		if m.buf != nil {
			m.buf.Release()
			b.ts.cfg.Memory.ReadShare.Release(stripebuf.ClassSize(m.bytes))
		}
		m.buf, m.fetch.ts, m.fetch.obj = nil, nil, nil
	}
	clear(b.reads)
	clear(b.open)
	clear(b.fast)
	b.ts, b.m, b.reads, b.parts, b.messages = nil, nil, b.reads[:0], b.parts[:0], b.messages[:0]
	b.asked, b.detour = b.asked[:0], detour{}
	batches.Put(b)
}
