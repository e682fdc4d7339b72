package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/internal/crc"
	"rfs/internal/metrics"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
	"rfs/transport/wire"
)

// The way of a read:
//
//	read          clip to the size, cut at stripes
//	readStripe    bytes that are dirty here, else read ahead, else a fetch; newer dirty bytes are laid over
//	fetch         one READ to each data target, in parallel, into arena memory; checksums
//	  goAround    leaves out targets that have become slow (around.go)
//	  rebuild     shards that are missing, slow or corrupt, from the others (rebuild.go)

func (ino *inode) read(ctx context.Context, f *File, p []byte, off int64) (n int, err error) {
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	for range 2 { // a read that waited for its targets may have learned only then that they lost their power
		if err := ino.checkEnd(ctx, false); err != nil {
			return 0, err
		}
		err = ino.fs.untilPresent(ctx, func() (err error) {
			n, err = ino.tryRead(ctx, f, p, off)
			return err
		})
		if last, _ := ino.doubtfulEnd(); last == 0 || n == 0 {
			break
		}
	}
	return n, err
}

func (ino *inode) tryRead(ctx context.Context, f *File, p []byte, off int64) (n int, err error) {
	size, err := ino.sizeNow(ctx, off, off+int64(len(p)))
	if err == nil && size > ino.cutOff.Load() { // the file grew past a truncation whose client, and the writer's, are gone
		err = ino.finishTruncations(ctx)
	}
	if err == nil {
		size, err = ino.untorn(ctx, size)
	}
	switch {
	case err != nil:
		return 0, err
	case len(p) == 0:
		return 0, nil
	case off >= size:
		return 0, io.EOF
	}
	eof := int64(len(p)) > size-off
	p = p[:min(int64(len(p)), size-off)]
	f.readAhead(off, len(p), size)
	if err := ino.readStripes(ctx, f, p, off, nil); err != nil {
		return 0, fmt.Errorf("read %d bytes at %d of %v: %w", len(p), off, ino.id, err)
	}
	if err := f.Confirm(ctx); err != nil {
		return 0, err
	}
	ino.fs.stats.read.add(int64(len(p)))
	ino.accessed(f)
	if eof {
		return len(p), io.EOF
	}
	return len(p), nil
}

// sizeNow returns the file's size as a read from off to end must see it. No other client keeps bytes there then.
func (ino *inode) sizeNow(ctx context.Context, off, end int64) (int64, error) {
	ino.mu.Lock()
	size, shares := ino.size, ino.sharesRanges()
	cached := ino.cache != attr.CacheNone || end <= size && ino.ranges.held.covers(off, end)
	ino.mu.Unlock()
	if cached && ino.fs.leaseHolds() {
		return size, nil
	}
	if shares {
		a, err := ino.askRange(ctx, attr.RangeUse{Range: attr.Range{From: off, To: end}})
		return a.Size, err
	}
	// The others write through: the metadata service knows the size of every write that returned.
	a, err := ino.fs.meta.GetattrLazy(ctx, ino.id)
	if err != nil {
		return 0, err
	}
	ino.merge(&a)
	return a.Size, nil
}

// readStripes reads p, all its stripes at once, for a kernel's page cache if there are pages.
func (ino *inode) readStripes(ctx context.Context, f *File, p []byte, off int64, pages *Pages) error {
	for at := ino.placeNow(); at.Pack != 0; at = ino.placeNow() {
		if pages != nil { // other clients' writes have to find them
			if err := ino.unpack(ctx); err != nil {
				return err
			}
			continue
		}
		if done, err := ino.readPacked(ctx, p, off, at); done || err != nil {
			return err
		}
	}
	stripe, in := ino.layout.Stripe(off)
	if int64(len(p)) <= ino.layout.StripeSize()-in {
		return ino.readStripe(ctx, f, stripe, in, p, pages)
	}
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(4)
	for len(p) > 0 {
		n := min(int64(len(p)), ino.layout.StripeSize()-in)
		s, o, piece := stripe, in, p[:n]
		g.Go(func() error { return ino.readStripe(ctx, f, s, o, piece, pages) })
		p, stripe, in = p[n:], stripe+1, 0
	}
	return g.Wait()
}

// readStripe reads p from offset in of a stripe.
//
// readStripe pins the buffers that are dirty or on their way when it begins, and lays them
// over the bytes from the targets, which may not have them yet. Bytes that became dirty
// meanwhile are laid over that.
//
// If another client took the file over meanwhile, it may have written after a pinned buffer had landed. That buffer is then older
// than the bytes from the targets, so readStripe begins again.
func (ino *inode) readStripe(ctx context.Context, f *File, stripe uint32, in int64, p []byte, pages *Pages) error {
	if pages != nil { // only the targets know what others have written since
		return ino.fetchInto(ctx, stripe, in, p, pages)
	}
	for {
		if done, err := ino.tryStripe(ctx, f, stripe, in, p); done || err != nil {
			return err
		}
	}
}

// tryStripe is one try of readStripe. It reports whether p has the bytes.
func (ino *inode) tryStripe(ctx context.Context, f *File, stripe uint32, in int64, p []byte) (done bool, err error) {
	ino.mu.Lock()
	grant := ino.grant
	var pinned [2]*stripeBuf // older first
	for i, b := range [2]*stripeBuf{ino.inFlight[stripe], ino.dirty[stripe]} {
		if b == nil || !b.listed {
			continue
		}
		if b.covers(in, len(p)) {
			for _, o := range pinned[:i] {
				if o != nil {
					o.unpin()
				}
			}
			b.overlay(p, in)
			if d := ino.dirty[stripe]; d != nil && d != b && d.listed {
				d.overlay(p, in)
			}
			ino.mu.Unlock()
			return true, nil
		}
		b.pins++
		pinned[i] = b
	}
	ino.mu.Unlock()

	hit, err := f.readFromAhead(ctx, stripe, in, p)
	if err == nil && !hit {
		err = ino.fetchInto(ctx, stripe, in, p, nil)
	}

	ino.mu.Lock()
	defer ino.mu.Unlock()
	done = true
	if ino.grant != grant || ino.cache != attr.CacheReadWrite {
		for _, b := range pinned {
			landed := b != nil && b != ino.inFlight[stripe] && b != ino.dirty[stripe]
			done = done && !(landed && b.mustKeep)
		}
	}
	for _, b := range [4]*stripeBuf{pinned[0], pinned[1], ino.inFlight[stripe], ino.dirty[stripe]} {
		if b != nil && b.listed && err == nil {
			b.overlay(p, in)
		}
	}
	for _, b := range pinned {
		if b != nil {
			b.unpin()
		}
	}
	if err == nil && ino.gone != nil {
		err = ino.gone
	}
	return done, err
}

// fetchInto reads p from the targets.
func (ino *inode) fetchInto(ctx context.Context, stripe uint32, in int64, p []byte, pages *Pages) error {
	must := ino.mustHave(stripe)
	r, err := ino.newFetch(ctx, false, stripe, in, len(p))
	if err != nil {
		return err
	}
	defer r.free()
	r.pages = pages
	if err := r.run(ctx); err != nil {
		return err
	}
	if r.absent(in, len(p), must) {
		return errAbsent
	}
	r.copyTo(p, in)
	return nil
}

// A fetch reads a range of each data shard of a stripe. Ranges are whole blocks,
// as checksums are of blocks.
type fetch struct {
	ino         *inode
	stripe      uint32
	pieces      []piece // by data shard
	budget      *semaphore.Weighted
	reserved    int64 // of budget
	done        chan int
	sentCommits bool   // this client's COMMITs were sent: the leader has to decide about the rest
	pages       *Pages // nil: the bytes are not for a kernel's page cache

	// of the map that the round uses
	m    *placement.Map
	pool *placement.Pool
	slot *placement.Slot

	// the forecast for READs of this size (around.go)
	class         int
	slow          rfs.ShardSet  // members that are slow
	usual         time.Duration // the others take no longer
	paces         []*pace       // by member
	times, sorted []int64       // in ns
	direct        bool          // slow targets are asked, too: reading around them failed
}

// A piece is the range of one data shard.
type piece struct {
	shard    uint8
	off, end uint32 // on blocks; off == end: nothing wanted
	buf      transport.Buf
	state    pieceState
	reply    wire.ReadReply
	hdr, rep []byte
	why      error // of pieceLost
	empty    bool  // the shard has no version
	corrupt  bool  // the target's bytes do not match their checksums: repair them
}

type pieceState uint8

const (
	pieceIdle       pieceState = iota
	pieceSent                  // READ is outstanding
	pieceRead                  // buf has the bytes
	pieceUnresolved            // a version is not known complete: ask the leader
	pieceStale                 // the map has changed
	pieceBusy                  // the target cannot now
	pieceLost                  // to be rebuilt from the others
)

// newFetch takes memory for file range [in, in+n) of the stripe. To read ahead, it does not wait for any: nobody else might free some, since
// readers wait for this fetch.
func (ino *inode) newFetch(ctx context.Context, ahead bool, stripe uint32, in int64, n int) (*fetch, error) {
	fs := ino.fs
	budget := fs.readShare
	if ahead {
		budget = fs.aheadShare
	}
	r, _ := fs.fetches.Get().(*fetch)
	if r == nil {
		r = new(fetch)
	}
	k := int(ino.layout.K)
	if cap(r.pieces) < k {
		r.pieces, r.done = make([]piece, k), make(chan int, k)
	}
	r.ino, r.stripe, r.pieces, r.budget, r.reserved, r.sentCommits, r.direct = ino, stripe, r.pieces[:k], budget, 0, false, false
	for i := range r.pieces {
		pc := &r.pieces[i]
		*pc = piece{shard: uint8(i), hdr: pc.hdr[:0], rep: pc.rep[:0]}
		if off, end := shardRange(ino.layout, in, n, uint8(i)); off < end {
			pc.off, pc.end = blocksAround(off, end)
			r.reserved += classSize(pc.end - pc.off)
		}
	}
	var err error
	if ahead {
		err = fs.reserveAhead(r.reserved)
	} else if acquire(ctx, budget, r.reserved) != nil {
		err = ended(ctx)
	}
	if err != nil {
		r.reserved = 0
		r.free()
		return nil, err
	}
	for i := range r.pieces {
		pc := &r.pieces[i]
		if pc.off == pc.end {
			pc.state = pieceRead
			continue
		}
		n := int(pc.end - pc.off)
		if !ahead {
			pc.buf, err = fs.readMem.Get(ctx, n)
		} else if buf, ok := fs.readMem.TryGet(n); ok {
			pc.buf = buf
		} else {
			err = errNoRoom
		}
		if err != nil {
			r.free()
			return nil, err
		}
	}
	return r, nil
}

// blocksAround widens a range of a shard to whole blocks.
func blocksAround(off, end uint32) (uint32, uint32) {
	const b = rfs.BlockSize
	return off / b * b, (end + b - 1) / b * b
}

// classSize is what the arena takes for n bytes: a power of two of blocks.
func classSize(n uint32) int64 {
	size := int64(rfs.BlockSize)
	for size < int64(n) {
		size *= 2
	}
	return size
}

func (r *fetch) free() {
	for i := range r.pieces {
		if b := r.pieces[i].buf; b != nil {
			b.Release()
			r.pieces[i].buf = nil
		}
	}
	r.budget.Release(r.reserved)
	fs := r.ino.fs
	r.ino, r.pages, r.m, r.pool, r.slot = nil, nil, nil, nil, nil
	fs.fetches.Put(r)
}

// copyTo copies the fetched bytes to p, which begins at offset in of the stripe.
func (r *fetch) copyTo(p []byte, in int64) {
	eachPiece(r.ino.layout, in, len(p), func(shard uint8, off uint32, at, n int) {
		pc := &r.pieces[shard]
		copy(p[at:at+n], pc.buf.Bytes()[off-pc.off:])
	})
}

// run reads all pieces. Each round asks the data targets for the missing pieces.
// A piece that its target cannot give is rebuilt from the others. A piece of a
// version that is not known complete waits for the leader's decision.
func (r *fetch) run(ctx context.Context) error {
	fs := r.ino.fs
	back := retryPause
	for rounds := 1; ; rounds++ {
		news := fs.nextMap()
		if err := r.remap(ctx); err != nil {
			return err
		}
		r.round(ctx, news)
		if err := ctx.Err(); err != nil {
			return ended(ctx)
		}
		again, err := r.mend(ctx)
		if err != nil {
			return err
		}
		if !again {
			return nil
		}
		if r.any(pieceBusy) || r.any(pieceLost) || rounds > 4 {
			if err := fs.pause(ctx, back.Next(), news); err != nil {
				return err
			}
			if err := fs.refresh(ctx); err != nil {
				return err
			}
		}
		// Pieces that were read before the leader decided may be older than the version in question: all are read again.
		settled := r.any(pieceUnresolved)
		for i := range r.pieces {
			if pc := &r.pieces[i]; pc.state != pieceRead || settled && pc.buf != nil {
				pc.state = pieceIdle
			}
		}
	}
}

func (r *fetch) any(s pieceState) bool {
	for i := range r.pieces {
		if r.pieces[i].state == s {
			return true
		}
	}
	return false
}

// remap takes the slot from the newest map, and finds its slow members.
func (r *fetch) remap(ctx context.Context) (err error) {
	fs := r.ino.fs
	if r.any(pieceStale) {
		if err := fs.refresh(ctx); err != nil {
			return err
		}
	}
	r.m = fs.Map()
	if r.pool, r.slot, err = r.m.Slot(r.ino.layout, r.stripe); err == nil {
		r.forecast()
	}
	return err
}

// round sends a READ for each idle piece and takes the answers. It does not ask a slow target, nor wait for one that is
// suddenly much slower than usual, if the others suffice.
func (r *fetch) round(ctx context.Context, news <-chan struct{}) {
	open, last := 0, 0
	for i := range r.pieces {
		pc := &r.pieces[i]
		if pc.state != pieceIdle {
			continue
		}
		if !r.m.Readable(r.slot, i) {
			pc.state, pc.why = pieceLost, fmt.Errorf("target %v is down or syncing: %w", r.slot.Members[i], rfs.ErrUnavailable)
			continue
		}
		if r.goAround(i) {
			pc.state, pc.why = pieceLost, errAround
			continue
		}
		pc.state = pieceSent
		open, last = open+1, i
	}
	if open == 0 {
		return
	}
	if open == 1 && r.spare() > 0 { // most small reads: they need no goroutine
		r.readAlone(ctx, last)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, r.ino.fs.cfg.CallTimeout)
	defer cancel()
	for i := range r.pieces {
		if r.pieces[i].state == pieceSent {
			go func() { r.readPiece(ctx, i); r.done <- i }()
		}
	}
	r.await(cancel, news, open)
}

var (
	errSlow   = errors.New("target is much slower than usual")
	errAround = errors.New("target is slower than the others")
)

// readAlone sends the round's only READ.
func (r *fetch) readAlone(ctx context.Context, i int) {
	ctx, cancel := context.WithTimeoutCause(ctx, r.slowAfter(), errSlow)
	defer cancel()
	r.readPiece(ctx, i)
	if errors.Is(context.Cause(ctx), errSlow) {
		r.ino.fs.stats.hedged.inc()
	}
}

// await waits for open READs. When only few are out and they take much longer
// than these targets do, they are cancelled, and rebuilt like lost ones; so are all when the slot changes.
func (r *fetch) await(cancel context.CancelFunc, news <-chan struct{}, open int) {
	fs := r.ino.fs
	slow := time.NewTimer(r.slowAfter())
	defer slow.Stop()
	late, given := false, false
	for open > 0 {
		if late && !given && open <= r.spare() {
			given = true
			fs.stats.hedged.inc()
			cancel()
		}
		select {
		case <-r.done:
			open--
		case <-slow.C:
			late = true
		case <-news:
			news = fs.nextMap()
			if _, slot, err := fs.Map().Slot(r.ino.layout, r.stripe); err == nil && slot.Epoch > r.slot.Epoch {
				cancel()
			}
		}
	}
}

// spare returns how many of the slot's readable members a read can do without.
func (r *fetch) spare() int {
	n := -int(r.ino.layout.K)
	for i := range r.slot.Members {
		if r.m.Readable(r.slot, i) {
			n++
		}
	}
	return n
}

// slowAfter is how long a target may take for a READ: four times as long as is usual in the slot.
func (r *fetch) slowAfter() time.Duration { return max(r.ino.fs.cfg.SlowRead, 4*r.usual) }

// readPiece asks a data target for its piece, and checks the answer.
func (r *fetch) readPiece(ctx context.Context, i int) {
	fs := r.ino.fs
	pc := &r.pieces[i]
	t := r.slot.Members[i]
	req := wire.Read{Common: r.common(uint8(i)), Off: pc.off, N: pc.end - pc.off}
	r.pages.mark(&req)
	pc.hdr = wire.AppendRead(pc.hdr[:0], &req)
	rep, err := fs.targets.read(ctx, t, pc.hdr, pc.buf, pc.rep)
	pc.rep = rep.Header
	if err != nil {
		pc.state, pc.why = pieceLost, err
		if !errors.Is(context.Cause(ctx), errSlow) {
			fs.targets.report(t, err)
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
		pc.why = fmt.Errorf("target %v: %w", t, statusError(wire.OpRead, rep))
	default:
		pc.state, pc.corrupt = pieceLost, rep.Status == wire.StatusCorrupt
		pc.why = fmt.Errorf("target %v: %w", t, statusError(wire.OpRead, rep))
		if pc.corrupt {
			fs.stats.crcFailures.inc()
			metrics.CRCFailures.WithLabelValues("disk", t.String()).Inc()
		}
	}
}

func statusError(op wire.Op, rep transport.Reply) error {
	return &transport.StatusError{Op: op, Status: rep.Status}
}

func (r *fetch) common(shard uint8) wire.Common {
	return wire.Common{
		Target:  r.slot.Members[shard],
		Key:     rfs.ShardKey{Inode: r.ino.id, Stripe: r.stripe, Shard: shard},
		Pool:    r.pool.ID,
		Slot:    r.slot.ID,
		Epoch:   r.slot.Epoch,
		Session: r.ino.fs.Session(),
	}
}

// check compares the payload with its checksums, and puts zeros behind it.
func (r *fetch) check(pc *piece, t rfs.TargetID, rep transport.Reply) error {
	reply, _, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return err
	}
	pc.reply, pc.empty = reply, reply.Tag.IsZero()
	p := pc.buf.Bytes()
	if bad, found := crc.Of(r.ino.id, r.stripe, pc.shard).Mismatch(pc.off, p[:rep.Pushed], crcs.Len(), crcs.At); found {
		r.ino.fs.stats.crcFailures.inc()
		metrics.CRCFailures.WithLabelValues("wire", t.String()).Inc()
		pc.corrupt = true
		return fmt.Errorf("target %v: block %d of shard %v/%d/%d: %w", t, bad, r.ino.id, r.stripe, pc.shard, rfs.ErrCorrupt)
	}
	clear(p[rep.Pushed:])
	return nil
}

// mend gets the pieces that the round did not bring, and says whether another round is needed.
func (r *fetch) mend(ctx context.Context) (again bool, err error) {
	fs := r.ino.fs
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
		fs.stats.degraded.inc()
		switch err := r.rebuild(ctx, pc); {
		case err == nil:
			pc.state, pc.reply = pieceRead, wire.ReadReply{} // it may have overlays that its target did not have when it answered
			if pc.corrupt {
				r.ino.repair(r.stripe, pc.shard)
			}
		case ctx.Err() != nil:
			return false, ended(ctx)
		case errors.Is(pc.why, errAround):
			pc.state, r.direct, again = pieceIdle, true, true
		case pc.corrupt && isFinal(err):
			return false, fmt.Errorf("shard %v/%d/%d: %w, and cannot be rebuilt: %w", r.ino.id, r.stripe, pc.shard, pc.why, err)
		default:
			fs.log.Debug("degraded read waits", "inode", r.ino.id, "stripe", r.stripe, "shard", pc.shard, "lost", pc.why, "err", err)
			again = true
		}
	}
	return again, nil
}

// resolve removes doubt about versions of the stripe. For those of this client it
// sends the waiting COMMITs; for others it asks the slot's leader to decide.
func (r *fetch) resolve(ctx context.Context) error {
	fs := r.ino.fs
	fs.stats.resolves.inc()
	mine, highest := true, rfs.Tag{}
	for i := range r.pieces {
		if pc := &r.pieces[i]; pc.state == pieceUnresolved {
			mine = mine && pc.reply.Unresolved.Session == fs.Session()
			if highest.Less(pc.reply.Unresolved) {
				highest = pc.reply.Unresolved
			}
		}
	}
	if mine && !r.sentCommits {
		r.sentCommits = true
		fs.commits.push(ctx)
		return nil
	}
	rep, err := fs.askLeader(ctx, wire.OpResolve, r.ino, r.stripe, highest)
	if err == nil && rep.Status == wire.StatusOK {
		return nil
	}
	if ctx.Err() != nil {
		return ended(ctx)
	}
	news := fs.nextMap()
	if err := fs.pause(ctx, 20*time.Millisecond, news); err != nil {
		return err
	}
	return fs.refresh(ctx)
}
