package cache

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/internal/base/zerocopy"
	"rfs/internal/observe/trace"
)

// A Stream is the read-ahead of one handle. Its methods may be called from any goroutine, after Init.
//
// For a handle that reads sequentially, the client fetches a window (window.go) in parts of up to a stripe, and the
// reads copy from those. A write of this client invalidates only the bytes that it changes. File.Invalidate
// invalidates all, after a truncation or a recall.
//
// Each fetch is paid from the stream's credit, which starts at firstWindow. A read adds its length to the credit, and
// adds it again if it needs no fetch of its own. So a handle fetches at most firstWindow plus twice the blocks that it
// reads, whatever its pattern is and however often its bytes are evicted or invalidated.
//
// A stream never evicts a stripe that another one is about to read. If it finds no memory, it reads less far ahead, or
// not at all.
type Stream struct {
	file   *File
	at     atomic.Uint32 // the stripe that the stream is in; math.MaxUint32 at the end of the file
	usedAt atomic.Int64  // the time of the last read, as Cache.now gives it

	open   atomic.Int64 // total size of the reads that are between Enter and Leave
	others atomic.Int64 // the highest value of open that a starting read has seen

	Reader fair.Latest // for whom the stream fetches

	credit atomic.Int64 // bytes that may be fetched ahead
	payer  *Stream      // owner of the credit: this stream, or the handle's if this one reads an extent or a lane
	listed bool         // the stream is in File.streams; guarded by the file's lock

	depth *depth // own, or the handle's if this stream reads an extent
	own   depth

	mu     sync.Mutex // guards all below, and each ahead
	run    run
	stride stride
	lanes  []lane   // oldest first
	gen    uint64   // File.gen when the parts were fetched
	parts  []*ahead // they do not overlap

	entered, took time.Duration // when the stream entered its stripe, and how long it spent in the previous one
}

// ahead is a part of one stripe, fetched or being fetched.
type ahead struct {
	Span                          // file offsets
	void stripebuf.Extents[int64] // bytes that this client has written since the fetch began

	of      *Stream
	stripe  uint32
	ready   chan struct{}   // closed when the fetch has ended
	r       *stripeio.Fetch // nil if it failed
	users   int             // refcount, held by the stream, the fetch, and readers that copy from r
	apart   bool            // r's memory counts against Memory.Streams
	far     bool            // or against Memory.FarAhead
	urgency urgency
	task    trace.Task   // traces the fetch
	reader  fair.Context // the parent of task; it names the user whose share the fetch uses
}

// An urgency says how much a stream gains by fetching a stripe.
type urgency uint8

const (
	early  urgency = iota // the reader has not reached the stripe yet
	useful                // the reader is in the stripe, and makes long reads of a short file
	needed                // the reader is in the stripe, and its reads are short or the file is long
)

const (
	// longRead is the size from which a read counts as long. Long reads use Memory.Streams only in files of more than
	// longWay stripes. Fetching a whole stripe saves a third of the CPU time, but fresh memory costs as much as up to
	// three stripes save.
	longRead, longWay = 512 << 10, 2
	// A stream may evict another stream's stripes only if the other has been idle for as long as this one spent in its
	// own last stripe, and for at least leastIdle. A stream that has not finished a stripe yet uses firstIdle.
	leastIdle, firstIdle = 100 * time.Millisecond, 5 * time.Second
	// abandoned is how long an idle stream may keep memory from Memory.Streams.
	abandoned = 30 * time.Second
)

// Init makes s a stream of the file.
func (s *Stream) Init(f *File) {
	s.file, s.payer, s.depth = f, s, &s.own
	s.credit.Store(firstWindow)
}

// A Forecast is what a handle is expected to read. Want is empty if its reads are not worth read-ahead.
type Forecast struct {
	Read Span // the current read
	Want Span // the current read plus its read-ahead window
	Keep Span // fetched bytes outside this span can be dropped

	payer *Stream
}

// Within translates the forecast for a part of the file into the offsets of another object. The parameter at is the
// part's offset in that object.
func (fc Forecast) Within(part Span, at int64) Forecast {
	move := func(x Span) Span { return Span{x.Off + at - part.Off, x.End + at - part.Off} }
	return Forecast{move(fc.Read), move(fc.Want.clip(part)), move(fc.Keep), fc.payer}
}

// InitFor is Init for a stream in one extent of a file. The handle that made the forecast pays for its fetches.
func (s *Stream) InitFor(f *File, fc Forecast) {
	s.file, s.payer, s.depth = f, fc.payer, fc.payer.depth
}

// Advance notes a read of n bytes at off, in a file of the given size. If allowed is set, it fetches the bytes that it
// predicts. The file's lock is held.
func (s *Stream) Advance(off int64, n int, size int64, allowed bool) Forecast {
	f, stripe := s.file, s.file.layout.StripeSize()
	s.mu.Lock()
	defer s.mu.Unlock()
	if allowed && s.payer == s {
		if lane := s.laneOf(Blocks(off, n)); lane != nil {
			return lane.Advance(off, n, size, true)
		}
	}
	read, others, limit := Blocks(off, n), s.others.Load(), s.limit()
	s.earn(read.Len())
	window, jumped := s.run.follow(read, others, limit)
	if gen := f.gen.Load(); s.gen != gen || jumped && s.find(off) == nil {
		s.dropOutside(Span{})
		s.gen = gen
	}
	if window == 0 {
		return Forecast{}
	}
	start := off - off%stripe
	fc := Forecast{Read: read, Keep: Span{read.End - jump - others, math.MaxInt64}, payer: s.payer}
	fc.Want = s.run.wanted(window, stripe, size).clip(Span{start + stripe - limit, start + limit})
	if fc.Keep.Off = min(fc.Keep.Off, read.Off); s.run.backward() {
		fc.Keep = Span{0, read.End + jump + others}
	}
	if !allowed {
		return fc
	}
	if !s.listed {
		s.listed, f.streams = true, append(f.streams, s)
	}
	end := off + int64(n)
	// The program is reading through bytes that it has overwritten.
	if a := s.find(off); a != nil && a.void.Covers(off, end+1) {
		s.remove(a)
	}
	u := needed
	if s.run.long && size <= longWay*stripe {
		u = useful
	}
	s.cover(fc, u, end >= size)
	return fc
}

// earn adds n to the credit, unless that has reached two windows. The cap keeps a long sequential read from paying for
// wasted fetches later.
func (s *Stream) earn(n int64) {
	if credit := &s.payer.credit; credit.Load() < 2*s.limit() {
		credit.Add(n)
	}
}

// Cover fetches the bytes of a forecast, from an object that never changes.
func (s *Stream) Cover(fc Forecast) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cover(fc, needed, false)
}

// cover fetches the wanted bytes that the stream lacks, the nearest stripe first, as far as the credit goes. u is the
// urgency of that stripe. mu is held.
func (s *Stream) cover(fc Forecast, u urgency, atEnd bool) {
	size := s.file.layout.StripeSize()
	at, step := fc.Want.Off/size, int64(1)
	if fc.Want.Off < fc.Read.Off {
		at, step = (fc.Want.End-1)/size, -1
	}
	s.dropOutside(fc.Keep)
	s.enter(uint32(at), atEnd)
	for ; ; at, u = at+step, early {
		want := fc.Want.clip(Span{at * size, (at + 1) * size})
		if want.Len() == 0 {
			return
		}
		for x := s.lacks(want, u); x.Len() > 0 && !s.file.isWriting(x.Off); x = s.lacks(Span{x.End, want.End}, u) {
			if x = s.affordable(x, fc.Read); x.Len() == 0 || !s.begin(x, u) {
				return
			}
		}
	}
}

// lacks returns the first range within x that is neither fetched nor being fetched. The range of a failed fetch
// counts as missing only if u is more urgent than that fetch was. mu is held.
func (s *Stream) lacks(x Span, u urgency) Span {
	for a := s.find(x.Off); a != nil && x.Len() > 0; a = s.find(x.Off) {
		if a.urgency < u && a.failed() {
			s.remove(a)
		} else {
			x.Off = a.End
		}
	}
	for _, a := range s.parts {
		if a.Off > x.Off {
			x.End = min(x.End, a.Off)
		}
	}
	return x
}

// affordable returns x if the credit covers it, counting what the current read is about to earn. Otherwise it returns
// only the part of x around that read. The rest waits until the credit allows one long fetch.
func (s *Stream) affordable(x, read Span) Span {
	credit := s.payer.credit.Load() / rfs.BlockSize * rfs.BlockSize
	if s.serves(read, x) {
		credit += read.Len()
	}
	switch {
	case x.Len() <= credit:
		return x
	case credit < read.Len() || !x.overlaps(read):
		return Span{}
	case x.Off < read.Off:
		return x.clip(Span{read.End - credit, read.End})
	}
	return x.clip(Span{read.Off, read.Off + credit})
}

// serves reports whether the read needs no fetch of its own if the stream also fetches x. mu is held.
func (s *Stream) serves(read, x Span) bool {
	n := read.clip(x).Len()
	for _, a := range s.parts {
		if !a.void.Overlaps(read.Off, read.End) {
			n += read.clip(a.Span).Len()
		}
	}
	return n == read.Len()
}

// isWriting reports whether the bytes at off are about to be written, so that fetching them would be wasted.
func (f *File) isWriting(off int64) bool {
	stripe, in := f.layout.Stripe(off)
	b := f.Dirty(stripe)
	return f.inFlight[stripe] != nil || b != nil && b.Covers(in, int(min(rfs.BlockSize, f.layout.StripeSize()-in)))
}

// overwritten invalidates the read-ahead of the bytes in b, after an attempt to write b. The file's lock is held.
func (s *Stream) overwritten(b *Buffer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.parts {
		if a.stripe == b.Stripe {
			for off, end := range b.Ranges {
				a.void.Add(max(off, a.Off), min(end, a.End))
			}
		}
	}
}

// Continues reports whether Advance would read ahead for a read of n bytes at off, and changes nothing.
func (s *Stream) Continues(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.run
	window, _ := r.follow(Blocks(off, n), s.others.Load(), s.limit())
	return window > 0
}

// Enter records that a read of n bytes has begun, so that the stream learns how many bytes the program reads
// concurrently. The caller calls Leave when the read ends.
func (s *Stream) Enter(n int) {
	if others := s.open.Add(int64(n)) - int64(n); others > s.others.Load() {
		s.others.Store(others) // a concurrent update may be lost
	}
}

func (s *Stream) Leave(n int) { s.open.Add(-int64(n)) }

// Waits reports whether read-ahead is worth its extra copy. It is if the program reads sequentially, less than a
// stripe at a time, and waits for each read.
func (s *Stream) Waits(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.others.Load() == 0 && off > 0 && Blocks(off, 0).End == s.run.End && int64(n) < s.file.layout.StripeSize()
}

// enter records the stripe and the time of a read. mu is held.
func (s *Stream) enter(stripe uint32, atEnd bool) {
	now := s.file.cache.now()
	if atEnd {
		stripe = math.MaxUint32
	}
	if moved := s.at.Swap(stripe) != stripe; s.usedAt.Swap(int64(now)) == 0 {
		s.entered, s.took = now, firstIdle
	} else if moved {
		s.entered, s.took = now, now-s.entered
	}
}

// idle returns the time since the last read.
func (s *Stream) idle() time.Duration { return s.file.cache.now() - time.Duration(s.usedAt.Load()) }

// now returns a monotonic time that is always positive.
func (c *Cache) now() time.Duration { return time.Since(c.began) + 1 }

// Fetch starts fetching the first size bytes of stripe 0, and reports whether it started any fetch.
func (s *Stream) Fetch(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enter(0, false)
	return s.limit() > 0 && s.fetchAll(Span{0, size}, math.MaxInt64) > 0
}

// FetchFor is like Fetch, for a stream that several handles share. It fetches the bytes of one handle's forecast, as
// far as that handle's credit allows.
func (s *Stream) FetchFor(fc Forecast) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enter(0, false)
	fc.payer.credit.Add(-s.fetchAll(fc.Want, fc.payer.credit.Load()))
}

// fetchAll fetches the missing bytes of want, up to limit, and returns their number. mu is held.
func (s *Stream) fetchAll(want Span, limit int64) (n int64) {
	for {
		x := s.lacks(want, needed)
		if x.Len() == 0 || n+x.Len() > limit || !s.begin(x, needed) {
			return n
		}
		n += x.Len()
	}
}

// begin fetches bytes of one stripe, unless the client is closing. mu is held.
func (s *Stream) begin(x Span, u urgency) bool {
	c := s.file.cache
	if c.cfg.Work.Ctx.Err() != nil {
		return false
	}
	stripe, in := s.file.layout.Stripe(x.Off)
	a := &ahead{Span: x, of: s, stripe: stripe, ready: make(chan struct{}), users: 2, urgency: u}
	a.reader.Context = c.cfg.Work.Ctx
	a.reader.Set(s.payer.Reader.FairKey())
	a.task.Begin(&a.reader, c.cfg.Targets.WriteBack().ID)
	s.parts = append(s.parts, a)
	s.payer.credit.Add(-x.Len())
	idle := max(leastIdle, s.took)
	c.cfg.Work.Background(func() { s.fetch(a, in, int(x.Len()), idle) })
	return true
}

// failed reports whether the fetch has ended without bytes. The stream's mu is held.
func (a *ahead) failed() bool {
	select {
	case <-a.ready:
		return a.r == nil
	default:
		return false
	}
}

// fetch gets the bytes of a. To find memory, it evicts stripes that their streams have passed, and as a last resort
// those of streams that have been unused for longer than idle.
func (s *Stream) fetch(a *ahead, in int64, n int, idle time.Duration) {
	c := s.file.cache
	ctx, done := c.cfg.Work.Call(&a.task)
	defer done()
	began := time.Now()
	r := s.file.Stripes().ReadAhead(ctx, a.stripe, in, n, func(need int64) *semaphore.Weighted {
		for mem := &c.cfg.Memory; ; {
			switch {
			case mem.AheadShare.TryAcquire(need):
				return mem.AheadShare
			case c.evictAhead(func(x *ahead) bool { return x.stripe < x.of.at.Load() }):
			case a.urgency == needed && mem.Streams.TryAcquire(need):
				a.apart = true
				return mem.Streams
			case s.needsSoon(a.stripe) && mem.FarAhead.TryAcquire(need):
				a.far = true
				return mem.FarAhead
			case !c.evictAhead(func(x *ahead) bool {
				return x.of.idle() > idle && (!x.apart || a.urgency == needed) && (!x.far || s.needsSoon(a.stripe))
			}):
				s.payer.credit.Add(a.Len())
				return nil
			}
		}
	})
	if r != nil && a.Len() == s.file.layout.StripeSize() {
		s.depth.note(a.Len(), began)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.r = r
	close(a.ready)
	if r != nil && s.find(a.Off) == a {
		c.ahead.add(a)
		c.Kick()
	}
	a.leave()
}

// Read fills p, which begins at offset in of the stripe, from the read-ahead, and reports whether it was a hit. It
// waits for any fetch in flight. It then calls check, which returns what the targets must have, and whether cached
// bytes may be used. If loan is not nil, it receives the bytes instead of p. The file's lock is not held.
func (s *Stream) Read(ctx context.Context, stripe uint32, in int64, p []byte, loan *zerocopy.Loan, check func() (stripeio.Expected, bool)) (hit bool, err error) {
	off := int64(stripe)*s.file.layout.StripeSize() + in
	x := Span{off, off + int64(len(p))}
	var few [4]*ahead
	from := s.streamOf(off)
	parts, gen := from.pinParts(few[:0], x)
	if len(parts) == 0 {
		return false, nil
	}
	defer from.release(parts)
	for _, a := range parts {
		if err := a.await(ctx); err != nil || a.r == nil {
			return false, err
		}
	}
	must, ok := check()
	if !ok || gen != s.file.gen.Load() {
		return false, nil
	}
	for _, a := range parts {
		if y := x.clip(a.Span); !a.r.Read(in+y.Off-off, p[y.Off-off:y.End-off], must, loan) {
			loan.Return()
			return false, nil
		}
	}
	s.file.cache.cfg.Counts.Hits.Inc()
	s.earn(Blocks(off, len(p)).Len())
	return true, nil
}

// pinParts appends the parts that contain x, in order, and holds them until release. It returns none if a byte is
// missing or stale. A write that lands later is either among the read's Pins, or began after the read.
func (s *Stream) pinParts(parts []*ahead, x Span) (_ []*ahead, gen uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for x.Len() > 0 {
		a := s.find(x.Off)
		if a == nil || a.void.Overlaps(x.Off, x.End) || s.gen != s.file.gen.Load() {
			return nil, 0
		}
		parts, x.Off = append(parts, a), a.End
	}
	for _, a := range parts {
		a.users++
	}
	return parts, s.gen
}

func (s *Stream) release(parts []*ahead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range parts {
		a.leave()
	}
}

// await waits for the end of the fetch.
func (a *ahead) await(ctx context.Context) error {
	select {
	case <-a.ready:
		return nil
	default:
	}
	defer trace.WaitFor(ctx, &a.task.Work).End()
	return pause.Await(ctx, a.ready)
}

// Drop frees the stream's bytes. The caller must hold the file's lock if Advance was ever called.
func (s *Stream) Drop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropOutside(Span{})
	s.dropLanes(len(s.lanes))
	if f := s.file; s.listed {
		s.listed, f.streams = false, slices.DeleteFunc(f.streams, func(x *Stream) bool { return x == s })
	}
}

// dropOutside drops the parts outside x. mu is held.
func (s *Stream) dropOutside(x Span) {
	for _, a := range slices.Backward(s.parts) {
		if !a.overlaps(x) {
			s.remove(a)
		}
	}
}

// remove drops a, if the stream still has it. mu is held.
func (s *Stream) remove(a *ahead) {
	if i := slices.Index(s.parts, a); i >= 0 {
		s.parts = slices.Delete(s.parts, i, i+1)
		s.file.cache.ahead.remove(a)
		a.leave()
	}
}

// leave drops one reference to a. The stream's mu is held.
func (a *ahead) leave() {
	if a.users--; a.users == 0 && a.r != nil {
		a.r.Free()
	}
}

// evictAhead frees the oldest read-ahead that pick accepts, and reports whether there was one.
func (c *Cache) evictAhead(pick func(*ahead) bool) bool {
	a := c.ahead.removeOldest(pick)
	if a != nil {
		a.of.mu.Lock()
		defer a.of.mu.Unlock()
		a.of.remove(a)
	}
	return a != nil
}

// find returns the part that contains off, or nil. mu is held.
func (s *Stream) find(off int64) *ahead {
	for _, a := range s.parts {
		if a.Off <= off && off < a.End {
			return a
		}
	}
	return nil
}

// aheadList lists the fetched parts of all streams, oldest first.
type aheadList struct {
	mu   sync.Mutex
	list []*ahead
}

func (l *aheadList) add(a *ahead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, a)
}

// removeOldest removes and returns the oldest part that pick accepts. It returns nil if there is none.
func (l *aheadList) removeOldest(pick func(*ahead) bool) (a *ahead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.list, pick); i >= 0 {
		a = l.list[i]
		l.list = slices.Delete(l.list, i, i+1)
	}
	return a
}

func (l *aheadList) remove(a *ahead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.Index(l.list, a); i >= 0 {
		l.list = slices.Delete(l.list, i, i+1)
	}
}
