package cache

import (
	"context"
	"math"
	"slices"
	"sync"

	"rfs/client/internal/stripeio"
)

// A Stream is the read-ahead of one handle. Its methods may be called from any goroutine, after Init.
//
// For a handle that reads in sequence, the client fetches the current stripe and the next few whole, and the reads copy from those.
// File.Invalidate makes the fetched bytes void: a write of this client has ended, or the lease that allows to keep them was recalled.
type Stream struct {
	file *File

	mu     sync.Mutex // guards all below, and each ahead
	next   int64      // offset of the next read in sequence
	run    int        // bytes read in sequence
	gen    uint64     // of the file, when the stripes were fetched
	stripe []*ahead   // in order
}

// ahead is one stripe, fetched or being fetched.
type ahead struct {
	of     *Stream
	stripe uint32
	ready  chan struct{}   // closed when the fetch has ended
	r      *stripeio.Fetch // nil if it failed
	users  int             // the stream, the fetch itself, and readers that copy from it; the last one frees it
}

const (
	// streamRun is how many bytes in sequence make a stream.
	streamRun = 256 << 10
	// jump is how far from the expected offset a read of a stream may be: several
	// requests of one read(2) arrive in any order.
	jump = 2 << 20
)

// Init makes s a stream of the file.
func (s *Stream) Init(f *File) { s.file = f }

// Advance notes a read of n bytes at off, in a file of a size. If allowed is set, it fetches the stripes that it predicts. The file's lock is held.
func (s *Stream) Advance(off int64, n int, size int64, allowed bool) {
	f, l := s.file, s.file.stripes.Layout
	s.mu.Lock()
	defer s.mu.Unlock()
	if gen := f.gen.Load(); s.gen != gen {
		s.dropBelow(math.MaxUint32)
		s.gen = gen
	}
	if d := off - s.next; d < -jump || d > jump {
		s.dropBelow(math.MaxUint32)
		s.run, s.next = 0, off
	}
	s.run += n
	s.next = max(off+int64(n), s.next)
	depth := f.cache.cfg.ReadAhead
	if depth < 0 || !allowed || s.run < streamRun {
		return
	}
	first, in := l.Stripe(off)
	if in > 0 && s.find(first) == nil && s.run == n {
		first++ // a first read in the middle: its own fetch is enough
	}
	last, _ := l.Stripe(size - 1)
	back, _ := l.Stripe(max(s.next-jump, 0))
	s.dropBelow(back)
	for stripe := first; stripe <= min(last, first+uint32(depth)); stripe++ {
		if !f.Has(stripe) { // else its write would make the fetched bytes void
			s.begin(stripe, size)
		}
	}
}

// Fetch begins to fetch the first stripe up to a size, and reports whether that was needed and allowed.
func (s *Stream) Fetch(size int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.file.cache.cfg.ReadAhead >= 0 && s.begin(0, size)
}

// begin fetches a stripe up to the file's size, unless the stream has it. mu is held.
func (s *Stream) begin(stripe uint32, size int64) bool {
	c, l := s.file.cache, s.file.stripes.Layout
	n := min(l.StripeSize(), size-int64(stripe)*l.StripeSize())
	if s.find(stripe) != nil || n <= 0 || c.cfg.Work.Ctx.Err() != nil {
		return false
	}
	a := &ahead{of: s, stripe: stripe, ready: make(chan struct{}), users: 2}
	s.stripe = append(s.stripe, a)
	c.cfg.Work.Go(func() { s.fetch(a, int(n)) })
	return true
}

func (s *Stream) fetch(a *ahead, n int) {
	c := s.file.cache
	ctx, done := c.cfg.Work.Call(c.cfg.Work.Ctx)
	defer done()
	r := s.file.stripes.ReadAhead(ctx, a.stripe, n, c.cfg.Memory.AheadShare, c.evictAhead)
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
func (s *Stream) Read(ctx context.Context, stripe uint32, in int64, p []byte, check func() (stripeio.Expected, bool)) (hit bool, err error) {
	s.mu.Lock()
	a, gen := s.find(stripe), s.gen
	if a == nil || gen != s.file.gen.Load() {
		s.mu.Unlock()
		return false, nil
	}
	a.users++
	s.mu.Unlock()
	select {
	case <-a.ready:
		must, ok := check()
		if hit = ok && a.r != nil && gen == s.file.gen.Load() && a.r.Read(in, p, must); hit {
			s.file.cache.cfg.Counts.Hits.Inc()
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a.leave()
	return hit, err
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

// evictAhead frees the stripe that was read ahead first, and reports whether there was one.
func (c *Cache) evictAhead() bool {
	a := c.ahead.removeOldest()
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

// removeOldest removes the oldest stripe and returns it, or nil.
func (l *aheadList) removeOldest() (a *ahead) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.list) > 0 {
		a = l.list[0]
		l.list = slices.Delete(l.list, 0, 1)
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
