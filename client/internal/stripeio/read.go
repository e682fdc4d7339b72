package stripeio

import (
	"cmp"
	"context"
	"fmt"
	"sync"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/internal/base/zerocopy"
)

// The way of a read:
//
//	readInPlace   one READ for each shard, into a program's buffer (inplace.go); else
//	Fetch.run     one READ to each data target, in parallel, into arena memory; checksums (fetch.go)
//	  goAround    leaves out targets that have become slow (around.go)
//	  watch       decides whether a late READ is given up (patience.go)
//	  rebuild     shards that are missing, slow or corrupt, from the others (rebuild.go)

// ErrAbsent says that a read found bytes missing from the targets although they were written.
var ErrAbsent = fmt.Errorf("the targets lost these bytes before they were durable: write the file again, or remove it: %w", rfs.ErrCorrupt)

// Expected says which bytes of a stripe the targets must have. Each shard with bytes before End must have a version,
// and each byte from Unsure to End must be stored.
type Expected struct{ Unsure, End int64 }

// Read reads p from offset in of a stripe. Bytes that were never written are zeros, unless they are expected. pages
// may be nil.
func (o *Object) Read(ctx context.Context, stripe uint32, in int64, p []byte, must Expected, pages *Pages) error {
	return o.readByArena(ctx, stripe, in, p, must, pages, nil)
}

// ReadZeroCopy is like Read without pages, but avoids the copy to p if the destination allows it.
func (o *Object) ReadZeroCopy(ctx context.Context, stripe uint32, in int64, p []byte, must Expected, to zerocopy.Dest) error {
	if o.fitsInPlace(to.Region, in, len(p)) && o.readInPlace(ctx, stripe, in, p, must, to.Region) {
		return nil
	}
	return o.readByArena(ctx, stripe, in, p, must, nil, to.Loan)
}

func (o *Object) readByArena(ctx context.Context, stripe uint32, in int64, p []byte, must Expected, pages *Pages, loan *zerocopy.Loan) error {
	key, cost := o.ts.keyOf(ctx), int64(max(len(p), rfs.BlockSize))
	if err := o.ts.beginRead(ctx, key, cost); err != nil {
		return err
	}
	defer o.ts.reads.Leave(key, cost)
	r, err := o.waitFetch(ctx, stripe, in, len(p))
	if err != nil {
		return err
	}
	defer r.Free()
	r.pages = pages
	if err := r.run(ctx); err != nil {
		return err
	}
	if r.absent(in, len(p), must) {
		return ErrAbsent
	}
	r.copyTo(p, in, loan)
	return nil
}

// ReadAhead fetches n bytes from offset in of a stripe, and returns nil on failure. getMemory reserves the memory, and
// returns the semaphore that it acquired, or nil. ReadAhead never waits for memory, because the readers that could
// free some may be waiting for this fetch.
func (o *Object) ReadAhead(ctx context.Context, stripe uint32, in int64, n int, getMemory func(bytes int64) *semaphore.Weighted) *Fetch {
	r, need := o.newFetch(stripe, in, n)
	share := getMemory(need)
	ok := share != nil
	if ok {
		r.budget, r.reserved = share, need
	}
	for i := 0; i < len(r.pieces) && ok; i++ {
		if pc := &r.pieces[i]; pc.off < pc.end {
			pc.buf, ok = o.ts.cfg.Memory.Read.TryGet(int(pc.end - pc.off))
		}
	}
	if !ok || r.run(ctx) != nil {
		r.Free()
		return nil
	}
	return r
}

// Read is like Object.Read, but uses the fetched bytes. It returns false if some are missing. loan may be nil.
func (r *Fetch) Read(in int64, p []byte, must Expected, loan *zerocopy.Loan) bool {
	for i := range r.pieces {
		pc := &r.pieces[i]
		if off, end := stripebuf.ShardRange(r.obj.Layout, in, len(p), uint8(i)); off < end && (off < pc.off || end > pc.end) {
			return false
		}
	}
	if r.absent(in, len(p), must) {
		return false
	}
	r.copyTo(p, in, loan)
	return true
}

// absent reports whether any expected byte in the stripe's range [in, in+n) is missing from the targets.
func (r *Fetch) absent(in int64, n int, must Expected) bool {
	end := min(in+int64(n), must.End)
	for i := range r.pieces {
		pc, from := &r.pieces[i], in
		if !pc.empty {
			from = max(in, must.Unsure)
		}
		if from >= end || !pc.empty && pc.reply.Tag.IsZero() { // the length of a rebuilt shard is unknown
			continue
		}
		if off, to := stripebuf.ShardRange(r.obj.Layout, from, int(end-from), pc.shard); off < to && (pc.empty || to > pc.reply.Length) {
			return true
		}
	}
	return false
}

// gapScans is how many stripes a client looks at in parallel.
const gapScans = 32

// FirstGap returns the offset of the first byte in [from, to) that the targets lack, or the range's end if they have
// all.
func (o *Object) FirstGap(ctx context.Context, from, to int64) (int64, error) {
	var mu sync.Mutex
	first := to
	before := func(at int64) bool {
		mu.Lock()
		defer mu.Unlock()
		return at < first
	}
	g, scan := errgroup.WithContext(ctx)
	g.SetLimit(gapScans)
	l := o.Layout
	for stripe, _ := l.Stripe(from); scan.Err() == nil && before(int64(stripe)*l.StripeSize()); stripe++ {
		start := int64(stripe) * l.StripeSize()
		g.Go(func() error {
			for i := range l.K {
				if !before(start + l.StripeOffset(i, 0)) {
					break
				}
				length, known, err := o.ShardLength(scan, stripe, i)
				if err != nil {
					return err
				}
				if length = max(length, l.ShardLen(i, max(from-start, 0))); known && length < l.Unit {
					mu.Lock()
					first = min(first, start+l.StripeOffset(i, length))
					mu.Unlock()
				}
			}
			return nil
		})
	}
	if err := cmp.Or(g.Wait(), ctx.Err()); err != nil {
		return 0, err
	}
	return first, nil
}

// ShardLength returns how many bytes a data shard has. known is false if the shard has a version, but had to be
// rebuilt from the others.
func (o *Object) ShardLength(ctx context.Context, stripe uint32, shard uint8) (length uint32, known bool, err error) {
	r, err := o.waitFetch(ctx, stripe, o.Layout.StripeOffset(shard, 0), 1)
	if err != nil {
		return 0, false, err
	}
	defer r.Free()
	r.direct = true
	if err := r.run(ctx); err != nil {
		return 0, false, err
	}
	switch pc := &r.pieces[shard]; {
	case !pc.empty:
		return pc.reply.Length, !pc.reply.Tag.IsZero(), nil
	case pc.why == nil: // the shard's own target has answered
		return 0, true, nil
	}
	// The rebuild has seen only the shard's first block, and an overlay may lie after it.
	x := seeker{obj: o, slots: map[rfs.SlotID]*listing{}, max: 1}
	written, err := x.stripe(ctx, stripe)
	return 0, err == nil && (written == nil || len(written[shard]) == 0), err
}
