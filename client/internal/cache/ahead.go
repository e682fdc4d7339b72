package cache

import (
	"context"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs/client/internal/stripeio"
	"rfs/internal/pause"
	"rfs/internal/trace"
	"rfs/internal/zerocopy"
)

// A Stream is the read-ahead of one handle. Its methods may be called from any goroutine, after Init.
//
// For a handle that reads in sequence, the client fetches the current stripe and the next few whole, and the reads copy from those.
// File.Invalidate makes the fetched bytes void: a write of this client has ended, or the lease that allows to keep them was recalled.
//
// Streams never take stripes from each other that these are about to read. One that finds no memory reads less ahead, or fetches only what each read asks for.
type Stream struct {
	file   *File
	at     atomic.Uint32 // the stripe that the stream is in; math.MaxUint32 at the end of the file
	usedAt atomic.Int64  // the time of the last read, as Cache.now gives it

	open   atomic.Int64 // bytes of the reads between Enter and Leave
	others atomic.Int64 // the most of them that a read has found under way. Such reads come in any order

	mu     sync.Mutex // guards all below, and each ahead
	next   int64      // offset of the next read in sequence
	run    int        // bytes read in sequence
	long   bool       // one of these reads was long. The kernel cuts a short rest off such reads
	late   bool       // the last read lay behind the stream, and was ignored
	gen    uint64     // of the file, when the stripes were fetched
	stripe []*ahead   // in order

	entered, took time.Duration // when the stream came to its stripe, and how long it was in the one before
}

// ahead is one stripe, fetched or being fetched.
type ahead struct {
	of     *Stream
	stripe uint32
	ready  chan struct{}   // closed when the fetch has ended
	r      *stripeio.Fetch // nil if it failed
	users  int             // the stream, the fetch itself, and readers that copy from it; the last one frees it
	apart  bool            // r has memory of Memory.Streams
	urge   urge
	task   trace.Task // the fetch
}

// An urge says how much a stream gains by a stripe.
type urge uint8

const (
	early  urge = iota // the stream is not there yet
	useful             // it is there, with long reads of a short file
	needed             // it is there, with short reads or in a long file
)

const (
	// streamRun is how many bytes in sequence make a stream.
	streamRun = 256 << 10
	// jump is how far from the expected offset a read of a stream may be: several
	// requests of one read(2) arrive in any order.
	jump = 2 << 20
	// longRead is the size from which reads are worth memory of Memory.Streams only if the file has more than longWay stripes. A stripe
	// that comes whole saves a third of the CPU time, but new memory costs what up to three stripes save.
	longRead, longWay = 512 << 10, 2
	// leastIdle is how long a stream must have stood still before others take its stripes. A slow stream waits as long as it took for its own last stripe,
	// and one that has not finished a stripe waits for firstIdle.
	leastIdle, firstIdle = 100 * time.Millisecond, 5 * time.Second
	// abandoned is how long a stream that stands still keeps memory of Memory.Streams.
	abandoned = 30 * time.Second
)

// Init makes s a stream of the file.
func (s *Stream) Init(f *File) { s.file = f }

// Advance notes a read of n bytes at off, in a file of a size. If allowed is set, it fetches the stripes that it predicts.
// It reports whether the reads are worth that. The file's lock is held.
func (s *Stream) Advance(off int64, n int, size int64, allowed bool) (inOrder bool) {
	f, l := s.file, s.file.layout
	s.mu.Lock()
	defer s.mu.Unlock()
	if gen := f.gen.Load(); s.gen != gen {
		s.dropBelow(math.MaxUint32)
		s.gen = gen
	}
	depth, others := f.cache.cfg.ReadAhead, s.others.Load()
	if inOrder = s.follow(off, n, others) && depth >= 0; !inOrder || !allowed {
		return inOrder
	}
	first, in := l.Stripe(off)
	if in > 0 && s.find(first) == nil && s.run == n {
		first++ // a first read in the middle: its own fetch is enough
	}
	last, _ := l.Stripe(size - 1)
	back, _ := l.Stripe(max(s.next-jump-others, 0))
	s.dropBelow(back)
	s.enter(first, off+int64(n) >= size)
	u := needed
	if s.long && last < longWay {
		u = useful
	}
	for stripe := first; stripe <= min(last, first+uint32(depth)); stripe, u = stripe+1, early {
		if !f.Has(stripe) { // else its write would make the fetched bytes void
			s.begin(stripe, 0, size, u)
		}
	}
	return true
}

// Cover is Advance for a caller that predicts the reads itself, of a file that never changes. It fetches the stripes with bytes from off to end,
// but no bytes outside first to last. It drops the stripes before back.
func (s *Stream) Cover(first, last, back, off, end int64) {
	l := s.file.layout
	s.mu.Lock()
	defer s.mu.Unlock()
	passed, _ := l.Stripe(back)
	s.dropBelow(passed)
	stripe, _ := l.Stripe(off)
	s.enter(stripe, false)
	for u := needed; int64(stripe)*l.StripeSize() < end; stripe, u = stripe+1, early {
		s.begin(stripe, first, last, u)
	}
}

// follow moves the stream to a read, and reports whether its reads are in sequence. mu is held.
func (s *Stream) follow(off int64, n int, others int64) bool {
	d, reach, jumped := off-s.next, jump+2*others, false
	if s.late = d < -reach && others > 0 && !s.late; s.late { // its goroutine may have waited for a processor
		return false
	}
	if d < -reach || d > reach {
		s.dropBelow(math.MaxUint32)
		jumped = s.run > 0 // one long read in a new place makes no stream: the program may read at random
		s.run, s.next, s.long = 0, off, false
	}
	s.run += n
	s.long = s.long || n >= longRead
	s.next = max(off+int64(n), s.next)
	return !jumped && int64(s.run) >= streamRun+2*others
}

// Continues reports whether follow would find a read of n bytes at off in sequence, and changes nothing.
func (s *Stream) Continues(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	slack := 2 * s.others.Load()
	return s.file.cache.cfg.ReadAhead >= 0 && max(off-s.next, s.next-off) <= jump+slack && int64(s.run+n) >= streamRun+slack
}

// Enter begins a read of n bytes by a program that may have many under way. Leave ends it.
func (s *Stream) Enter(n int) {
	if others := s.open.Add(int64(n)) - int64(n); others > s.others.Load() {
		s.others.Store(others) // of two at once one may be lost
	}
}

func (s *Stream) Leave(n int) { s.open.Add(-int64(n)) }

// Waits reports whether a read is worth read-ahead although that costs a copy: its program reads less than a stripe at a time, in sequence, and waits for each read.
func (s *Stream) Waits(off int64, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.others.Load() == 0 && s.run > 0 && off == s.next && int64(n) < s.file.layout.StripeSize()
}

// enter notes a read in a stripe. mu is held.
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

// now returns a time that is above 0, and never goes back.
func (c *Cache) now() time.Duration { return time.Since(c.began) + 1 }

// Fetch begins to fetch the first stripe up to a size, and reports whether that was needed and allowed.
func (s *Stream) Fetch(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.enter(0, false)
	return s.file.cache.cfg.ReadAhead >= 0 && s.begin(0, 0, size, needed)
}

// begin fetches a stripe's bytes from the file's offset first up to its size, unless the stream has it. A fetch that got nothing is tried again only with a higher urge. mu is held.
func (s *Stream) begin(stripe uint32, first, size int64, u urge) bool {
	c, l := s.file.cache, s.file.layout
	start := int64(stripe) * l.StripeSize()
	in := max(first-start, 0)
	n := min(l.StripeSize(), size-start) - in
	if a := s.find(stripe); a != nil && a.urge < u && a.failed() {
		s.remove(a)
	}
	if s.find(stripe) != nil || n <= 0 || c.cfg.Work.Ctx.Err() != nil {
		return false
	}
	a := &ahead{of: s, stripe: stripe, ready: make(chan struct{}), users: 2, urge: u}
	a.task.Begin(c.cfg.Work.Ctx, c.cfg.Targets.WriteBack().ID)
	s.stripe = append(s.stripe, a)
	idle := max(leastIdle, s.took)
	c.cfg.Work.Go(func() { s.fetch(a, in, int(n), idle) })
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

// fetch gets the bytes of a. For their memory it evicts stripes that their streams have passed, and as a last resort those of streams that are idle for so long.
func (s *Stream) fetch(a *ahead, in int64, n int, idle time.Duration) {
	c := s.file.cache
	ctx, done := c.cfg.Work.Call(&a.task)
	defer done()
	r := s.file.Stripes().ReadAhead(ctx, a.stripe, in, n, func(need int64) *semaphore.Weighted {
		for mem := &c.cfg.Memory; ; {
			switch {
			case mem.AheadShare.TryAcquire(need):
				return mem.AheadShare
			case c.evictAhead(func(x *ahead) bool { return x.stripe < x.of.at.Load() }):
			case a.urge == needed && mem.Streams.TryAcquire(need):
				a.apart = true
				return mem.Streams
			case !c.evictAhead(func(x *ahead) bool { return x.of.idle() > idle && (!x.apart || a.urge == needed) }):
				return nil
			}
		}
	})
	s.mu.Lock()
	defer s.mu.Unlock()
	a.r = r
	close(a.ready)
	if r != nil && s.find(a.stripe) == a {
		c.ahead.add(a)
	}
	a.leave()
}

// Read copies p, which begins at offset in of the stripe, from the read-ahead, and reports whether that had valid bytes. It waits for a fetch under way.
// After that it calls check, which returns what the targets must have, and whether cached bytes may be used. The file's lock is not held.
// If there is a loan, that gets the bytes instead of p.
func (s *Stream) Read(ctx context.Context, stripe uint32, in int64, p []byte, loan *zerocopy.Loan, check func() (stripeio.Expected, bool)) (hit bool, err error) {
	s.mu.Lock()
	a, gen := s.find(stripe), s.gen
	if a == nil || gen != s.file.gen.Load() {
		s.mu.Unlock()
		return false, nil
	}
	a.users++
	s.mu.Unlock()
	if err = a.await(ctx); err == nil {
		must, ok := check()
		if hit = ok && a.r != nil && gen == s.file.gen.Load() && a.r.Read(in, p, must, loan); hit {
			s.file.cache.cfg.Counts.Hits.Inc()
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.leave()
	return hit, err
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

// Drop frees the stream's stripes.
func (s *Stream) Drop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropBelow(math.MaxUint32)
}

func (s *Stream) dropBelow(stripe uint32) {
	for _, a := range slices.Backward(s.stripe) {
		if a.stripe < stripe {
			s.remove(a)
		}
	}
}

// remove drops a, if the stream still has it. mu is held.
func (s *Stream) remove(a *ahead) {
	if i := slices.Index(s.stripe, a); i >= 0 {
		s.stripe = slices.Delete(s.stripe, i, i+1)
		s.file.cache.ahead.remove(a)
		a.leave()
	}
}

// leave ends one use. The stream's mu is held.
func (a *ahead) leave() {
	if a.users--; a.users == 0 && a.r != nil {
		a.r.Free()
	}
}

// evictAhead frees the stripe that was read ahead first of those that pick returns true for, and reports whether there was one.
func (c *Cache) evictAhead(pick func(*ahead) bool) bool {
	a := c.ahead.removeOldest(pick)
	if a != nil {
		a.of.mu.Lock()
		defer a.of.mu.Unlock()
		a.of.remove(a)
	}
	return a != nil
}

func (s *Stream) find(stripe uint32) *ahead {
	for _, a := range s.stripe {
		if a.stripe == stripe {
			return a
		}
	}
	return nil
}

// aheadList has the stripes that were read ahead, oldest first.
type aheadList struct {
	mu   sync.Mutex
	list []*ahead
}

func (l *aheadList) add(a *ahead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.list = append(l.list, a)
}

// removeOldest removes the oldest stripe that pick returns true for and returns it, or nil.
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
