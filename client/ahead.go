package client

import (
	"context"
	"slices"
	"sync"

	"rfs/client/internal/stripeio"
	"rfs/raftmeta/attr"
)

// A stream is the read-ahead of one handle. The inode's mu guards it.
//
// For a handle that reads in sequence, the client fetches the current stripe and the next few
// whole, and the reads copy from those. The fetched bytes are void
// when the inode's readGens rises: a write of this client has ended, or the lease
// that allows to keep them was recalled.
type stream struct {
	next   int64 // offset of the next read in sequence
	run    int   // bytes read in sequence
	gen    uint64
	stripe []*ahead // in order
}

// ahead is one stripe, fetched or being fetched.
type ahead struct {
	of      *stream
	ino     *inode
	stripe  uint32
	ready   chan struct{}   // closed when the fetch has ended
	r       *stripeio.Fetch // nil if it failed
	users   int             // readers that copy from it, and the fetch itself
	dropped bool            // the last user frees it
}

const (
	// streamRun is how many bytes in sequence make a stream.
	streamRun = 256 << 10
	// jump is how far from the expected offset a read of a stream may be: several
	// requests of one read(2) arrive in any order.
	jump = 2 << 20
)

// readAhead notes a read of n bytes at off, and fetches the stripes that it predicts.
func (f *File) readAhead(off int64, n int, size int64) {
	ino := f.ino
	ino.mu.Lock()
	defer ino.mu.Unlock()
	s := &f.ahead
	if s.gen != ino.readGens {
		s.drop()
		s.gen = ino.readGens
	}
	if d := off - s.next; d < -jump || d > jump {
		s.drop()
		s.run, s.next = 0, off
	}
	s.run += n
	s.next = max(off+int64(n), s.next)
	if ino.fs.cfg.ReadAhead < 0 || ino.cache == attr.CacheNone || f.flags&OpenDirect != 0 || s.run < streamRun || ino.place.Pack != 0 {
		return
	}
	first, in := ino.layout.Stripe(off)
	if in > 0 && !s.has(first) && s.run == n {
		first++ // a first read in the middle: its own fetch is enough
	}
	last, _ := ino.layout.Stripe(size - 1)
	last = min(last, first+uint32(ino.fs.cfg.ReadAhead))
	back, _ := ino.layout.Stripe(max(s.next-jump, 0))
	s.dropBelow(back)
	for stripe := first; stripe <= last; stripe++ {
		if ino.inFlight[stripe] != nil || ino.dirty[stripe] != nil {
			continue // its write would make the fetched bytes void
		}
		if !s.has(stripe) && !s.begin(ino, stripe, size) {
			return
		}
	}
}

func (s *stream) has(stripe uint32) bool { return s.find(stripe) != nil }

func (s *stream) find(stripe uint32) *ahead {
	for _, a := range s.stripe {
		if a.stripe == stripe {
			return a
		}
	}
	return nil
}

// begin fetches a stripe up to the file's size. mu is held.
func (s *stream) begin(ino *inode, stripe uint32, size int64) bool {
	n := min(ino.layout.StripeSize(), size-int64(stripe)*ino.layout.StripeSize())
	if n <= 0 || ino.fs.ctx.Err() != nil {
		return false
	}
	a := &ahead{of: s, ino: ino, stripe: stripe, ready: make(chan struct{}), users: 1}
	s.stripe = append(s.stripe, a)
	ino.fs.work.Go(func() { a.fetch(int(n)) })
	return true
}

func (a *ahead) fetch(n int) {
	fs := a.ino.fs
	ctx, done := fs.work.Call(fs.ctx)
	defer done()
	r := a.ino.stripes.ReadAhead(ctx, a.stripe, n, fs.aheadShare, fs.evictAhead)
	a.ino.mu.Lock()
	defer a.ino.mu.Unlock()
	a.r = r
	close(a.ready)
	if r != nil && !a.dropped {
		fs.aheadStripes.add(a)
	}
	a.leave()
}

// evictAhead frees the stripe that was read ahead first, and reports whether there was one.
func (fs *FS) evictAhead() bool {
	a := fs.aheadStripes.removeOldest()
	if a != nil {
		a.ino.mu.Lock()
		defer a.ino.mu.Unlock()
		a.of.remove(a)
	}
	return a != nil
}

// aheadList has the stripes that were read ahead, oldest first.
type aheadList struct {
	mu   sync.Mutex // may be taken inside an inode's mu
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

// leave drops one use. mu is held.
func (a *ahead) leave() {
	a.users--
	if a.users == 0 && a.dropped && a.r != nil {
		a.r.Free()
		a.r = nil
	}
}

// drop frees the stream's stripes. mu is held.
func (s *stream) drop() { s.dropBelow(^uint32(0)) }

func (s *stream) dropBelow(stripe uint32) {
	for i := len(s.stripe) - 1; i >= 0; i-- {
		if a := s.stripe[i]; a.stripe < stripe {
			s.remove(a)
		}
	}
}

// remove drops a, if the stream still has it; its last user frees the memory. mu is held.
func (s *stream) remove(a *ahead) {
	i := slices.Index(s.stripe, a)
	if i < 0 {
		return
	}
	s.stripe = slices.Delete(s.stripe, i, i+1)
	a.ino.fs.aheadStripes.remove(a)
	a.dropped = true
	a.users++
	a.leave()
}

// readFromAhead copies p, which begins at offset in of the stripe, from the read-ahead, if that has it and is still valid.
func (f *File) readFromAhead(ctx context.Context, stripe uint32, in int64, p []byte) (hit bool, err error) {
	ino := f.ino
	ino.mu.Lock()
	a := f.ahead.find(stripe)
	if a == nil || f.ahead.gen != ino.readGens {
		ino.mu.Unlock()
		return false, nil
	}
	a.users++
	gen := f.ahead.gen
	ino.mu.Unlock()
	select {
	case <-a.ready:
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	ino.mu.Lock()
	good := err == nil && a.r != nil && gen == ino.readGens && ino.fs.leaseHolds()
	ino.mu.Unlock()
	if good = good && a.r.Read(in, p, ino.mustHave(stripe)); good {
		ino.fs.counts.Hits.Inc()
	}
	ino.mu.Lock()
	a.leave()
	ino.mu.Unlock()
	return good, err
}
