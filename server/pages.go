package server

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A cachedPage is a range of a data shard that is in a client's kernel page cache while other clients may write the
// file. The kernel serves these bytes without asking rfs. A write therefore returns only after the pages that it makes
// stale have been dropped:
//
//	READ with FlagPages    the target records the page, and then reads
//	PREPARE, RETAG, TRIM   the target stores the change, and then looks for other clients' pages: the reply has the number of the newest
//	AWAIT                  the writer waits until all pages of the file up to this number are gone
//	DROPPED                the reader's kernel has dropped pages
//
// So either the READ finds the new bytes, or the writer hears of the page. Storing a change does not wait for pages,
// because a kernel may have to write a page before it can drop it.
//
// Pages are recorded in memory only. If the target stops, the clients' cached pages expire after a short time
// (mount/pages.go).
type cachedPage struct {
	number uint64 // a sequence number, in the order in which pages were recorded
	pageRead
	stripe   uint32
	shard    uint8
	off, end uint32
	since    time.Time
}

// maxPageTime is the age after which a page no longer delays writers, whatever its client does. It is longer than a
// session's lease.
const maxPageTime = time.Minute

// awaitTime is the timeout of an AWAIT. When it expires, the writer retries, or finds that the target is down.
const awaitTime = time.Second

// cachedPages are the pages recorded on a server.
type cachedPages struct {
	count atomic.Int64 // the number of recorded pages; while it is 0, writes skip mu

	mu   sync.Mutex // guards all below
	last uint64     // the number of the newest page
	of   map[rfs.InodeID]*filePages
	// overtaken is a ring buffer of READs that the client has abandoned, and whose DROPPED arrived before the READ
	// itself. Such a READ must not record a page.
	overtaken     [128]pageRead
	nextOvertaken int
}

// A pageRead names a READ with FlagPages.
type pageRead struct {
	session rfs.SessionID
	read    uint32 // the sequence number that the client gave the READ
}

// filePages are the pages of one file.
type filePages struct {
	list  []cachedPage
	fewer chan struct{} // closed when a page is removed; nil if nobody is waiting
}

// add records the page that a READ is about to deliver to its client's kernel. It returns the page's number, or 0 if
// the client has abandoned the READ.
func (ps *cachedPages) add(r *wire.Read) (number uint64) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	read := pageRead{r.Session, r.Tag.Seq}
	if slices.Contains(ps.overtaken[:], read) {
		return 0
	}
	if ps.of == nil {
		ps.of = make(map[rfs.InodeID]*filePages)
	}
	f := ps.of[r.Key.Inode]
	if f == nil {
		f = new(filePages)
		ps.of[r.Key.Inode] = f
	}
	shard := r.Key.Shard
	if r.Flags&wire.FlagOverlays != 0 { // a parity target is asked for the bytes of a data shard
		shard = r.Want
	}
	ps.last++
	ps.count.Add(1)
	f.list = append(f.list, cachedPage{
		number: ps.last, pageRead: read, stripe: r.Key.Stripe, shard: shard, off: r.Off, end: r.Off + r.N, since: time.Now(),
	})
	return ps.last
}

// remove removes the pages of a file for which gone returns true. It returns their count, and whether a writer is
// waiting for pages of this file. The caller holds mu.
func (ps *cachedPages) remove(id rfs.InodeID, gone func(*cachedPage) bool) (n int, awaited bool) {
	f := ps.of[id]
	if f == nil {
		return 0, false
	}
	n = len(f.list)
	f.list = slices.DeleteFunc(f.list, func(p cachedPage) bool { return gone(&p) })
	awaited = f.fewer != nil
	if n -= len(f.list); n > 0 && awaited {
		close(f.fewer)
		f.fewer = nil
	}
	ps.count.Add(-int64(n))
	if len(f.list) == 0 {
		delete(ps.of, id)
	}
	return n, awaited
}

// dropped removes the pages of one READ, and reports whether a writer waits for pages of the file.
func (ps *cachedPages) dropped(id rfs.InodeID, read pageRead) (awaited bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	n, awaited := ps.remove(id, func(p *cachedPage) bool { return p.pageRead == read })
	if n == 0 {
		ps.overtaken[ps.nextOvertaken] = read
		ps.nextOvertaken = (ps.nextOvertaken + 1) % len(ps.overtaken)
	}
	return awaited
}

func (ps *cachedPages) end(ended func(rfs.SessionID) bool) {
	if ps.count.Load() == 0 {
		return
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for id := range ps.of {
		ps.remove(id, func(p *cachedPage) bool { return ended(p.session) })
	}
}

// outdated returns the number of the newest page that belongs to another client and satisfies old. It returns 0 if
// there is none.
func (ps *cachedPages) outdated(c *wire.Common, old func(*cachedPage) bool) (number uint64) {
	if ps.count.Load() == 0 || c.Session == 0 {
		return 0
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if f := ps.of[c.Key.Inode]; f != nil {
		for i := range f.list {
			if p := &f.list[i]; p.session != c.Session && old(p) {
				number = p.number
			}
		}
	}
	return number
}

// overwritten returns the number of the newest page of another client that a write to segs makes stale, or 0 if there
// is none. An empty segs stands for the whole stripe.
func (ps *cachedPages) overwritten(c *wire.Common, segs wire.Segments) uint64 {
	return ps.outdated(c, func(p *cachedPage) bool {
		if p.stripe != c.Key.Stripe || segs.Len() == 0 {
			return p.stripe == c.Key.Stripe
		}
		for i := range segs.Len() {
			if g := segs.At(i); g.Shard == p.shard && g.Off < p.end && p.off < g.Off+g.Len {
				return true
			}
		}
		return false
	})
}

// wait blocks until other clients have dropped all pages of the file that are numbered up to number. It returns false
// if ctx ends first.
func (ps *cachedPages) wait(ctx context.Context, c *wire.Common, number uint64) bool {
	ps.mu.Lock()
	number = min(number, ps.last)
	ps.mu.Unlock()
	for fewer := ps.awaited(c, number); fewer != nil; fewer = ps.awaited(c, number) {
		select {
		case <-fewer:
		case <-ctx.Done():
			return false
		}
	}
	return true
}

// awaited returns a channel that is closed when a page of the file is removed, or nil if no page delays the writer.
func (ps *cachedPages) awaited(c *wire.Common, number uint64) <-chan struct{} {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	now := time.Now()
	ps.remove(c.Key.Inode, func(p *cachedPage) bool { return now.Sub(p.since) > maxPageTime })
	f := ps.of[c.Key.Inode]
	if f == nil || !slices.ContainsFunc(f.list, func(p cachedPage) bool { return p.number <= number && p.session != c.Session }) {
		return nil
	}
	if f.fewer == nil {
		f.fewer = make(chan struct{})
	}
	return f.fewer
}

// notePage records the page that r is about to read, unless its client is gone and will never send DROPPED.
func (s *Server) notePage(ctx context.Context, r *wire.Read) {
	number := s.cached.add(r)
	// Remove only this READ's page, because the client may have sent the READ again.
	if ctx.Err() != nil || s.ended.has(r.Session) {
		s.cached.mu.Lock()
		defer s.cached.mu.Unlock()
		s.cached.remove(r.Key.Inode, func(p *cachedPage) bool { return p.number == number })
	}
}

// dropped forgets the pages that a client's kernel has dropped. The reply lists the entries whose files have a
// waiting writer.
func (s *Server) dropped(ctx context.Context, q *request) {
	_, entries, err := wire.DecodeCommit(q.Header())
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	var awaited []uint16
	for i := range entries.Len() {
		if e := entries.At(i); s.cached.dropped(e.Key.Inode, pageRead{q.c.Session, e.Tag.Seq}) {
			awaited = append(awaited, uint16(i))
		}
	}
	q.reply(wire.StatusOK, wire.AppendCommitReply(q.head[:0], awaited))
}

// await serves an AWAIT: it replies when other clients have dropped the file's pages up to the requested number.
func (s *Server) await(ctx context.Context, q *request) {
	c, number, err := wire.DecodeAwait(q.Header())
	if _, ok := s.admit(ctx, q, err, 0); !ok {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, awaitTime)
	defer cancel()
	if !s.cached.wait(ctx, &c, number) {
		q.reply(wire.StatusUnavailable, nil)
		return
	}
	q.reply(wire.StatusOK, nil)
}

// stored answers a request that has changed segs, or the whole stripe if segs is empty. If the change makes another
// client's cached page stale, the reply carries that page's number.
func (q *request) stored(st wire.Status, segs wire.Segments) {
	var hdr []byte
	if number := q.s.cached.overwritten(&q.c, segs); number != 0 {
		hdr = wire.AppendPageNumber(q.head[:0], number)
	}
	q.reply(st, hdr)
}
