package stripeio

import (
	"context"
	"errors"
	"fmt"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/client/internal/work"
	"rfs/internal/base/crc"
	"rfs/internal/base/zerocopy"
	"rfs/internal/observe/metrics"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A Fetch reads a range of each data shard of a stripe. Ranges are whole blocks,
// as checksums are of blocks.
type Fetch struct {
	ts          *Targets
	obj         *Object
	stripe      uint32
	pieces      []piece // by data shard
	budget      *semaphore.Weighted
	reserved    int64 // bytes acquired from budget
	done        chan int
	asked       []rfs.TargetID // scratch space for the targets of a watch
	sentCommits bool           // this client's COMMITs were sent, so the leader must settle any remaining doubt
	pages       *Pages         // nil unless the bytes are for a kernel's page cache

	// the map and slot that the current round uses
	m    *placement.Map
	slot *placement.Slot

	// the forecast for READs of this size (around.go)
	class         int
	slow          rfs.ShardSet  // members that are slow
	usual         time.Duration // the highest expected latency among the other members
	paces         []*pace       // by member
	times, sorted []int64       // expected latencies in ns
	direct        bool          // ask slow targets too, instead of reading around them

	inPlaceRead
}

// A piece is the range of one data shard.
type piece struct {
	shard    uint8
	off, end uint32 // block-aligned; equal if nothing is wanted from this shard
	buf      transport.Buf
	state    pieceState
	reply    wire.ReadReply
	hdr, rep []byte
	cellRead int   // the index of the shard's latest READ in Fetch.cells
	why      error // the reason for pieceLost or pieceBusy; it stays after a rebuild
	empty    bool  // the shard has no version; after a rebuild: none with bytes in this range
	corrupt  bool  // the target's bytes do not match their checksums
}

type pieceState uint8

const (
	pieceIdle       pieceState = iota
	pieceSent                  // READ is outstanding
	pieceRead                  // buf has the bytes
	pieceUnresolved            // a version is not known complete: ask the leader
	pieceStale                 // the map has changed
	pieceBusy                  // the target is temporarily unavailable
	pieceLost                  // to be rebuilt from the others
)

// newFetch returns a fetch of file range [in, in+n) of the stripe, and how much memory that needs.
func (o *Object) newFetch(stripe uint32, in int64, n int) (r *Fetch, need int64) {
	if r, _ = o.ts.fetches.Get().(*Fetch); r == nil {
		r = &Fetch{ts: o.ts}
	}
	if !o.isRead.Load() { // a store by each reader would move the cache line
		o.isRead.Store(true)
	}
	k := int(o.Layout.K)
	if cap(r.pieces) < k {
		r.pieces, r.done = make([]piece, k), make(chan int, k)
	}
	r.obj, r.stripe, r.pieces, r.sentCommits, r.direct = o, stripe, r.pieces[:k], false, false
	r.budget, r.reserved = o.ts.cfg.Memory.ReadShare, 0
	for i := range r.pieces {
		pc := &r.pieces[i]
		*pc = piece{shard: uint8(i), state: pieceRead, hdr: pc.hdr[:0], rep: pc.rep[:0]}
		if off, end := stripebuf.ShardRange(o.Layout, in, n, uint8(i)); off < end {
			pc.off, pc.end = blocksAround(off, end)
			pc.state, need = pieceIdle, need+stripebuf.ClassSize(pc.end-pc.off)
		}
	}
	return r, need
}

// waitFetch returns a new fetch, after waiting for its memory.
func (o *Object) waitFetch(ctx context.Context, stripe uint32, in int64, n int) (*Fetch, error) {
	r, need := o.newFetch(stripe, in, n)
	if err := r.getMemory(ctx, need); err != nil {
		r.Free()
		return nil, err
	}
	return r, nil
}

// getMemory waits for the memory of all pieces, which is need bytes.
func (r *Fetch) getMemory(ctx context.Context, need int64) (err error) {
	if err := work.Acquire(ctx, r.budget, need); err != nil {
		return err
	}
	r.reserved = need
	for i := 0; i < len(r.pieces) && err == nil; i++ {
		if pc := &r.pieces[i]; pc.off < pc.end {
			pc.buf, err = r.ts.cfg.Memory.Read.Get(ctx, int(pc.end-pc.off))
		}
	}
	return err
}

// blocksAround widens a range of a shard to whole blocks.
func blocksAround(off, end uint32) (uint32, uint32) {
	const b = rfs.BlockSize
	return off / b * b, (end + b - 1) / b * b
}

// Free gives the memory back.
func (r *Fetch) Free() {
	for i := range r.pieces {
		if b := r.pieces[i].buf; b != nil {
			b.Release()
			r.pieces[i].buf = nil
		}
	}
	for i := range r.cells {
		r.cells[i].span = nil
	}
	r.budget.Release(r.reserved)
	r.obj, r.pages, r.m, r.slot = nil, nil, nil, nil
	r.ts.fetches.Put(r)
}

// copyTo copies the fetched bytes to p, which begins at offset in of the stripe. If loan is not nil, they are added to
// the loan instead.
func (r *Fetch) copyTo(p []byte, in int64, loan *zerocopy.Loan) {
	if loan == nil {
		r.ts.counts.Copied.Add(int64(len(p)))
	}
	stripebuf.EachPiece(r.obj.Layout, in, len(p), func(shard uint8, off uint32, at, n int) {
		pc := &r.pieces[shard]
		if cell := pc.buf.Bytes()[off-pc.off:][:n]; loan != nil {
			loan.Add(cell, pc.buf)
		} else {
			copy(p[at:], cell)
		}
	})
}

// run reads all pieces. Each round asks the data targets for the missing pieces. If a target cannot deliver its piece,
// the piece is rebuilt from the other shards. If a version is not known to be complete, the read waits for the
// leader's decision.
func (r *Fetch) run(ctx context.Context) error {
	r.countFetched()
	back := retryPause
	for rounds := 1; ; rounds++ {
		news := r.ts.nextMap()
		if err := r.remap(ctx); err != nil {
			return err
		}
		r.round(ctx, news)
		if err := ctx.Err(); err != nil {
			return context.Cause(ctx)
		}
		again, err := r.mend(ctx)
		if err != nil {
			return err
		}
		if !again {
			return nil
		}
		if r.any(pieceBusy) || r.any(pieceLost) || rounds > 4 {
			if err := r.ts.awaitMap(ctx, back.Next(), news); err != nil {
				return err
			}
		}
		for i := range r.pieces {
			if pc := &r.pieces[i]; pc.state != pieceRead {
				pc.state = pieceIdle
			}
		}
	}
}

func (r *Fetch) any(s pieceState) bool {
	for i := range r.pieces {
		if r.pieces[i].state == s {
			return true
		}
	}
	return false
}

// remap takes the slot from the newest map, and finds its slow members.
func (r *Fetch) remap(ctx context.Context) (err error) {
	if r.any(pieceStale) {
		if err := r.ts.refresh(ctx); err != nil {
			return err
		}
	}
	r.m = r.ts.Map()
	if _, r.slot, err = r.m.Slot(r.obj.Layout, r.stripe); err == nil {
		r.forecast()
	}
	return err
}

// round sends a READ for each idle piece and collects the answers. If the other targets suffice for a rebuild, it
// skips a slow target, and stops waiting for one that is suddenly much slower than usual.
func (r *Fetch) round(ctx context.Context, news <-chan struct{}) {
	open, last := 0, 0
	for i := range r.pieces {
		pc := &r.pieces[i]
		if pc.state != pieceIdle {
			continue
		}
		if !r.m.Readable(r.slot, i) {
			pc.state, pc.why = pieceLost, unreadable(r.slot.Members[i])
			continue
		}
		if r.goAround(ctx, i) {
			pc.state, pc.why = pieceLost, errAround
			continue
		}
		pc.state = pieceSent
		open, last = open+1, i
	}
	if open == 0 {
		return
	}
	ctx, w := r.ts.watch(ctx, detour{}, r.targetsOf(pieceSent)...)
	defer w.end()
	inline := open <= r.spare() // the watch alone can end these READs, so the last one needs no goroutine
	for i := range r.pieces {
		if r.pieces[i].state == pieceSent && (i != last || !inline) {
			r.readBeside(ctx, i)
		}
	}
	if inline {
		w.allow(r.detour())
		r.readPiece(ctx, last)
		open--
	}
	r.await(w, news, open)
	if wasSlow(ctx) {
		r.ts.counts.Hedged.Inc()
	}
}

// readBeside runs readPiece on another goroutine, which then signals done.
func (r *Fetch) readBeside(ctx context.Context, i int) {
	r.ts.work.Start(func() {
		r.readPiece(ctx, i)
		r.done <- i
	})
}

// targetsOf returns the targets of the pieces in a state. The result is valid until the next call.
func (r *Fetch) targetsOf(s pieceState) []rfs.TargetID {
	r.asked = r.asked[:0]
	for i := range r.pieces {
		if r.pieces[i].state == s {
			r.asked = append(r.asked, r.slot.Members[i])
		}
	}
	return r.asked
}

var (
	errSlow   = errors.New("target is much slower than usual")
	errAround = errors.New("target is slower than the others")
)

// await waits for the outstanding READs. If the others suffice for a rebuild, the watch may cancel those that take
// much longer than usual. All are cancelled when the slot changes.
func (r *Fetch) await(w *watch, news <-chan struct{}, open int) {
	for spare := r.spare(); open > 0; {
		if open <= spare {
			w.allow(r.detour())
		}
		select {
		case <-r.done:
			open--
		case <-news:
			news = r.ts.nextMap()
			if r.obj.outdated(r.stripe, r.slot) {
				w.cancel(nil)
			}
		}
	}
}

// spare returns how many of the slot's readable members a read can do without.
func (r *Fetch) spare() int {
	n := -int(r.obj.Layout.K)
	for i := range r.slot.Members {
		if r.m.Readable(r.slot, i) {
			n++
		}
	}
	return n
}

// slowAfter returns how long a READ may take before it counts as slow: four times the slot's usual latency, and at
// least SlowRead.
func (r *Fetch) slowAfter() time.Duration { return max(r.ts.cfg.SlowRead, 4*r.usual) }

// readPiece asks a data target for its piece, and checks the answer.
func (r *Fetch) readPiece(ctx context.Context, i int) {
	pc := &r.pieces[i]
	t := r.slot.Members[i]
	req := wire.Read{Common: r.common(uint8(i)), Off: pc.off, N: pc.end - pc.off}
	r.pages.mark(&req)
	pc.hdr = wire.AppendRead(pc.hdr[:0], &req)
	rep, err := r.ts.read(ctx, t, pc.hdr, pc.buf, pc.rep)
	pc.rep = rep.Header
	if err != nil {
		pc.state, pc.why = pieceLost, err
		if !wasSlow(ctx) {
			r.ts.report(t, err)
		}
		return
	}
	switch rep.Status {
	case wire.StatusOK:
		r.earn()
		pc.state, pc.why = pieceRead, r.check(pc, t, rep)
		if pc.why != nil {
			pc.state = pieceLost
		}
	case wire.StatusUnresolved:
		pc.state = pieceUnresolved
		if pc.reply, _, _, err = wire.DecodeReadReply(rep.Header); err != nil {
			pc.state, pc.why = pieceLost, err
		}
	case wire.StatusStaleEpoch:
		pc.state = pieceStale
	case wire.StatusUnavailable, wire.StatusCancelled:
		pc.state = pieceBusy
		pc.why = statusError(t, wire.OpRead, rep)
	default:
		pc.state, pc.corrupt = pieceLost, rep.Status == wire.StatusCorrupt
		pc.why = statusError(t, wire.OpRead, rep)
		if pc.corrupt {
			r.ts.counts.CRCFailures.Inc()
			metrics.CRCFailures.WithLabelValues("disk", t.String()).Inc()
		}
	}
}

func (r *Fetch) common(shard uint8) wire.Common { return r.obj.common(r.slot, r.stripe, shard) }

// check verifies the payload's checksums, and zeroes the rest of the piece's buffer.
func (r *Fetch) check(pc *piece, t rfs.TargetID, rep transport.Reply) error {
	reply, _, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return err
	}
	pc.reply, pc.empty = reply, reply.Tag.IsZero()
	p := pc.buf.Bytes()
	if err := r.verify(pc.shard, pc.off, p[:rep.Pushed], crcs); err != nil {
		metrics.CRCFailures.WithLabelValues("wire", t.String()).Inc()
		pc.corrupt = true
		return targetError(t, err)
	}
	clear(p[rep.Pushed:])
	return nil
}

// verify compares bytes from an offset of a shard with their checksums.
func (r *Fetch) verify(shard uint8, off uint32, p []byte, crcs wire.CRCs) error {
	bad, found := crc.Of(r.obj.ID, r.stripe, shard).Mismatch(off, p, crcs.Len(), crcs.At)
	if !found {
		return nil
	}
	r.ts.counts.CRCFailures.Inc()
	return fmt.Errorf("block %d of shard %v/%d/%d: %w", bad, r.obj.ID, r.stripe, shard, rfs.ErrCorrupt)
}

// mend recovers the pieces that the round failed to read, and reports whether another round is needed.
func (r *Fetch) mend(ctx context.Context) (again bool, err error) {
	if r.any(pieceUnresolved) {
		if err := r.resolve(ctx); err != nil {
			return false, err
		}
		return true, nil
	}
	if r.any(pieceStale) {
		return true, nil
	}
	for i := range r.pieces {
		pc := &r.pieces[i]
		if pc.state != pieceLost && pc.state != pieceBusy {
			continue
		}
		r.ts.counts.Degraded.Inc()
		switch err := r.rebuild(ctx, pc); {
		case err == nil:
			// The old reply is dropped, because the rebuilt piece may include overlays that its target did not have.
			pc.state, pc.reply = pieceRead, wire.ReadReply{}
			if pc.corrupt {
				r.ts.counts.Repairs.Inc()
			}
		case ctx.Err() != nil:
			return false, context.Cause(ctx)
		case errors.Is(pc.why, errAround):
			pc.state, r.direct, again = pieceIdle, true, true
		case pc.corrupt && isFinal(err):
			return false, fmt.Errorf("shard %v/%d/%d: %w, and cannot be rebuilt: %w", r.obj.ID, r.stripe, pc.shard, pc.why, err)
		default:
			r.ts.log.Debug("degraded read waits", "inode", r.obj.ID, "stripe", r.stripe, "shard", pc.shard, "lost", pc.why, "err", err)
			again = true
		}
	}
	return again, nil
}

// resolve settles the stripe's versions that are not known to be complete. For this client's own versions it first
// sends the queued COMMITs. Otherwise it asks the slot's leader to decide.
func (r *Fetch) resolve(ctx context.Context) error {
	r.ts.counts.Resolves.Inc()
	mine, highest := true, rfs.Tag{}
	for i := range r.pieces {
		if pc := &r.pieces[i]; pc.state == pieceUnresolved {
			mine = mine && pc.reply.Unresolved.Session == r.ts.Session()
			if highest.Less(pc.reply.Unresolved) {
				highest = pc.reply.Unresolved
			}
		}
	}
	if mine && !r.sentCommits {
		r.sentCommits = true
		r.ts.PushCommits(ctx)
		return nil
	}
	// The leader may complete the version on members that lacked it, so the pieces that have arrived are read again.
	for i := range r.pieces {
		if pc := &r.pieces[i]; pc.state == pieceRead && pc.buf != nil {
			pc.state = pieceIdle
		}
	}
	rep, err := r.obj.askLeader(ctx, wire.OpResolve, r.stripe, highest)
	if err == nil && rep.Status == wire.StatusOK {
		return nil
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return r.ts.awaitMap(ctx, 20*time.Millisecond, r.ts.nextMap())
}
