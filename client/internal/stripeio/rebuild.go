package stripeio

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/erasure"
	"rfs/transport"
	"rfs/transport/wire"
)

// A degraded read rebuilds a range of data shard i in three steps:
//
//	overlays   a parity target answers a READ with Overlays: the tag B of the base, the
//	           positions that B has (the others are zeros), and the overlays of
//	           shard i's range since
//	base       k other positions answer a READ with Exact B of the same range;
//	           pieces that the fetch has read already count, if they contain no
//	           overlay
//	rebuild    the shard's range from those k, then the overlays laid over
//
// If a target no longer has B, the slot's leader has folded the stripe meanwhile: the read begins again.
//
// A version never changes, so B may also come from members that are not in sync. A slot that awaits a target therefore
// still serves the stripes that these members have not missed.

// errGone means that the base was superseded while it was read.
var errGone = errors.New("the base version was superseded meanwhile")

// errUnresolved means that the leader must be asked first.
var errUnresolved = errors.New("a version is not known complete")

// isFinal reports whether a retry is pointless, because enough targets answered but their bytes were corrupt.
func isFinal(err error) bool { return errors.Is(err, errTooCorrupt) }

var errTooCorrupt = fmt.Errorf("too many of its stripe's shards: %w", rfs.ErrCorrupt)

// rebuild reconstructs a piece that its target cannot deliver.
func (r *Fetch) rebuild(ctx context.Context, pc *piece) error {
	var err error
	for range 8 {
		if err = r.rebuildOnce(ctx, pc); err == nil || ctx.Err() != nil {
			return err
		}
		switch {
		case errors.Is(err, errUnresolved):
			if _, err := r.obj.askLeader(ctx, wire.OpResolve, r.stripe, pc.reply.Unresolved); err != nil {
				return err
			}
		case errors.Is(err, errGone):
		default:
			return err
		}
	}
	return err
}

// base is a Full version of the stripe.
type base struct {
	tag rfs.Tag
	w   rfs.ShardSet
	top rfs.Tag // tag of the newest complete version, which may be an overlay
}

func (r *Fetch) rebuildOnce(ctx context.Context, pc *piece) error {
	soon, cancel := context.WithTimeout(ctx, r.ts.cfg.CallTimeout)
	defer cancel()
	need := int64(r.obj.Layout.K+1) * stripebuf.ClassSize(pc.end-pc.off)
	if _, err := r.ts.window.begin(soon, r.ts.keyOf(soon), nil, need, nil); err != nil {
		return err
	}
	defer r.ts.window.end(need)
	b, over, err := r.overlays(ctx, pc)
	if err != nil {
		return err
	}
	defer over.free()
	pc.empty = b.tag.IsZero() && over.segs.Len() == 0
	if b.tag.IsZero() || !b.w.Has(pc.shard) {
		clear(pc.buf.Bytes()) // the stripe has no base, or the base has no bytes in this shard
	} else if !r.readOwnBase(ctx, pc, b) {
		if err := r.rebuildBase(ctx, pc, b); err != nil {
			return err
		}
	}
	over.apply(pc)
	return nil
}

// readOwnBase fills the piece with the base's bytes from its own target, if that is not in sync and too few others are.
func (r *Fetch) readOwnBase(ctx context.Context, pc *piece, b base) bool {
	if !r.slot.Syncing.Has(pc.shard) || !r.m.Writable(r.slot, int(pc.shard)) || r.spare() >= 0 {
		return false
	}
	own := &source{shard: pc.shard}
	if r.readBase(ctx, detour{}, pc, b, []*source{own}); own.err != nil {
		return false
	}
	defer own.buf.Release()
	p := pc.buf.Bytes()
	clear(p[copy(p, own.buf.Bytes()[:own.n]):])
	return true
}

// overlaid are the overlays of a range of a data shard.
type overlaid struct {
	buf     transport.Buf // nil if the payload is on the heap
	payload []byte
	segs    wire.Segments
}

func (o *overlaid) free() {
	if o.buf != nil {
		o.buf.Release()
	}
}

// apply lays the segments over the piece, in order.
func (o *overlaid) apply(pc *piece) {
	at := 0
	for i := range o.segs.Len() {
		g := o.segs.At(i)
		off, end := max(g.Off, pc.off), min(g.Off+g.Len, pc.end)
		if off < end {
			dst := pc.buf.Bytes()[off-pc.off : end-pc.off]
			if g.Zero {
				clear(dst)
			} else {
				copy(dst, o.payload[at+int(off-g.Off):])
			}
		}
		if !g.Zero {
			at += int(g.Len)
		}
	}
}

// overlays asks the parity targets, one after the other, for the base and the overlays of the piece.
func (r *Fetch) overlays(ctx context.Context, pc *piece) (b base, o overlaid, err error) {
	err = noParity(r.slot)
	for _, d := range [2]detour{r.detour(), {}} { // a slow target gets its full time only if no other answers
		slow := false
		for p := range r.slowLast(int(r.obj.Layout.K)) {
			attempt, w := r.ts.watch(ctx, d, r.slot.Members[p])
			if b, o, err = r.overlaysAt(attempt, pc, uint8(p)); errors.Is(err, errScattered) {
				w.allow(detour{})
				b, o, err = r.overlaysInParts(attempt, pc, uint8(p))
			}
			slow = slow || wasSlow(attempt)
			w.end()
			if err == nil || errors.Is(err, errUnresolved) || ctx.Err() != nil {
				return b, o, err
			}
		}
		if !slow {
			break
		}
	}
	return b, o, err
}

func (r *Fetch) overlaysAt(ctx context.Context, pc *piece, parity uint8) (b base, o overlaid, err error) {
	t := r.slot.Members[parity]
	req := wire.Read{Common: r.common(parity), Off: pc.off, N: pc.end - pc.off, Want: pc.shard}
	req.Flags |= wire.FlagOverlays
	r.pages.mark(&req)
	if o.buf, err = r.ts.cfg.Memory.Send.Get(ctx, int(pc.end-pc.off)); err != nil {
		return b, o, err
	}
	defer func() {
		if err != nil {
			o.free()
			o.buf = nil
		}
	}()
	r.spend(pc)
	rep, err := r.ts.ask(ctx, t, wire.OpRead, wire.AppendRead(nil, &req), o.buf)
	if err != nil {
		return b, o, err
	}
	if wire.TooLong(rep.Status, rep.Header) > 0 {
		return b, o, errScattered
	}
	if rep.Status != wire.StatusOK && rep.Status != wire.StatusUnresolved {
		return b, o, statusError(t, wire.OpRead, rep)
	}
	reply, segs, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return b, o, err
	}
	if rep.Status == wire.StatusUnresolved {
		pc.reply.Unresolved = reply.Unresolved
		return b, o, errUnresolved
	}
	o.segs, o.payload = segs, o.buf.Bytes()[:rep.Pushed]
	b = base{reply.Base, reply.BaseW, reply.Tag}
	return b, o, r.checkSegments(pc, &o, crcs, rep.Pushed)
}

// errScattered means that the overlays of a range have more segments than a reply can list.
var errScattered = fmt.Errorf("the overlays are too scattered for one reply: %w", rfs.ErrUnavailable)

// overlaysInParts is overlaysAt for scattered overlays. It asks for subranges that fit in a reply, and collects them
// on the heap. That is acceptable because the case is rare: the data target is unavailable, and the stripe is not
// folded yet.
func (r *Fetch) overlaysInParts(ctx context.Context, pc *piece, parity uint8) (b base, all overlaid, err error) {
	for at, n := pc.off, (pc.end-pc.off+1)/2; at < pc.end; {
		part := piece{shard: pc.shard, off: at, end: min(at+n, pc.end)}
		under, o, err := r.overlaysAt(ctx, &part, parity)
		if errors.Is(err, errScattered) && n > 1 {
			n /= 2
			continue
		}
		if err != nil {
			pc.reply.Unresolved = part.reply.Unresolved
			return b, overlaid{}, err
		}
		all.segs, all.payload = append(all.segs, o.segs...), append(all.payload, o.payload...)
		o.free()
		if at > pc.off && under != b {
			return b, overlaid{}, errGone
		}
		if len(o.segs) < transport.MaxHeader/4 {
			n = min(2*n, pc.end-pc.off)
		}
		b, at = under, part.end
	}
	return b, all, nil
}

// checkSegments compares the payload of overlays with its checksums.
func (r *Fetch) checkSegments(pc *piece, o *overlaid, crcs wire.CRCs, pushed int) error {
	if n, _ := o.segs.Totals(); n != pushed {
		return fmt.Errorf("overlays of %d bytes in a payload of %d: %w", n, pushed, rfs.ErrCorrupt)
	}
	at := 0
	for i := range o.segs.Len() {
		g := o.segs.At(i)
		if g.Zero {
			continue
		}
		if err := r.verify(pc.shard, g.Off, o.buf.Bytes()[at:at+int(g.Len)], crcs); err != nil {
			return fmt.Errorf("overlay of %w", err)
		}
		at += int(g.Len)
		crcs = crcs[4*wire.Blocks(g.Off, g.Len):]
	}
	return nil
}

// source is one position of the base that a rebuild uses.
type source struct {
	shard uint8
	buf   transport.Buf // released by the reader
	n     int           // number of valid bytes in buf
	err   error
}

// rebuildBase fills the piece with the base's bytes, from k other positions.
func (r *Fetch) rebuildBase(ctx context.Context, pc *piece, b base) error {
	l := r.obj.Layout
	shards := make([][]byte, l.Width())
	var have, want, tried rfs.ShardSet
	count := 0
	addSource := func(i uint8, p []byte) { shards[i] = p; have.Add(i); count++ }
	var owned []transport.Buf
	defer func() {
		for _, o := range owned {
			o.Release()
		}
	}()
	tried.Add(pc.shard)
	for i := range uint8(l.Width()) {
		if i == pc.shard || count == int(l.K) {
			continue
		}
		switch {
		case !b.w.Has(i):
			addSource(i, nil) // zeros
			tried.Add(i)
		case i < l.K && r.hasBase(&r.pieces[i], pc, b):
			o := &r.pieces[i]
			addSource(i, o.buf.Bytes()[pc.off-o.off:pc.end-o.off])
			tried.Add(i)
		}
	}
	var errs []error
	var slow rfs.ShardSet
	d := r.detour()
	for count < int(l.K) {
		next := r.nextSources(&tried, int(l.K)-count)
		if len(next) == 0 && !slow.IsEmpty() { // only the slow targets are left: wait for them
			for i := range uint8(l.Width()) {
				if slow.Has(i) {
					tried.Remove(i)
				}
			}
			slow, d, errs = rfs.ShardSet{}, detour{}, nil
			continue
		}
		if len(next) == 0 {
			return tooFew(count, int(l.K), errs)
		}
		r.readBase(ctx, d, pc, b, next)
		for _, s := range next {
			if s.err != nil {
				if r.m.Readable(r.slot, int(s.shard)) { // the others need not have the base
					errs = append(errs, s.err)
				}
				if errors.Is(s.err, errSlow) {
					slow.Add(s.shard)
				}
				continue
			}
			owned = append(owned, s.buf)
			addSource(s.shard, s.buf.Bytes()[:s.n])
		}
		if err := ctx.Err(); err != nil {
			return errors.Join(append(errs, err)...)
		}
	}
	code, err := erasure.New(int(l.K), int(l.M))
	if err != nil {
		return err
	}
	want.Add(pc.shard)
	shards[pc.shard] = pc.buf.Bytes()
	return code.Reconstruct(shards, have, want)
}

// hasBase reports whether the piece o was read, covers pc's range, and holds the base without overlays.
func (r *Fetch) hasBase(o, pc *piece, b base) bool {
	return o.state == pieceRead && o.buf != nil && o.reply.Tag == b.tag && o.reply.Base == b.tag && o.off <= pc.off && pc.end <= o.end
}

// tooFew is the error of a rebuild that lacks shards.
func tooFew(have, k int, errs []error) error {
	gone, corrupt := false, 0
	for _, e := range errs {
		gone = gone || errors.Is(e, errGone)
		if errors.Is(e, rfs.ErrCorrupt) {
			corrupt++
		}
	}
	switch {
	case gone:
		return errGone
	case corrupt > 0 && corrupt == len(errs):
		return errors.Join(append(errs, errTooCorrupt)...)
	}
	return errors.Join(append(errs, fmt.Errorf("%d shards of %d that a rebuild needs: %w", have, k, rfs.ErrUnavailable))...)
}

// nextSources returns up to n live positions that were not tried, the readable ones first.
func (r *Fetch) nextSources(tried *rfs.ShardSet, n int) (next []*source) {
	add := func(i int) {
		if len(next) < n && !tried.Has(uint8(i)) && r.m.Writable(r.slot, i) {
			tried.Add(uint8(i))
			next = append(next, &source{shard: uint8(i)})
		}
	}
	for i := range r.slowLast(0) {
		add(i)
	}
	for i := range r.slot.Members {
		add(i)
	}
	return next
}

// slowLast yields the readable positions starting at first, with the slow targets last. The order differs from stripe
// to stripe, so that a slow target's load spreads over the others.
func (r *Fetch) slowLast(first int) iter.Seq[int] {
	n := r.obj.Layout.Width() - first
	h := (uint64(r.obj.ID) + uint64(r.stripe)) * 0x9e3779b97f4a7c15 >> 33
	at, step := int(h/2%uint64(n)), 1
	if h%2 == 1 {
		step = n - 1 // backwards
	}
	return func(yield func(int) bool) {
		for _, slow := range [2]bool{false, true} {
			for j := range n {
				i := first + (at+j*step)%n
				if r.slow.Has(uint8(i)) == slow && r.m.Readable(r.slot, i) && !yield(i) {
					return
				}
			}
		}
	}
}

// readBase reads the piece's range of the base from all sources concurrently.
func (r *Fetch) readBase(ctx context.Context, d detour, pc *piece, b base, from []*source) {
	r.asked = r.asked[:0]
	for _, s := range from {
		r.asked = append(r.asked, r.slot.Members[s.shard])
	}
	ctx, w := r.ts.watch(ctx, d, r.asked...)
	defer w.end()
	var wg sync.WaitGroup
	for _, s := range from {
		wg.Go(func() {
			if s.err = r.readSource(ctx, pc, b, s); s.err != nil && wasSlow(ctx) {
				s.err = errSlow
			}
		})
	}
	wg.Wait()
}

func (r *Fetch) readSource(ctx context.Context, pc *piece, b base, s *source) (err error) {
	t := r.slot.Members[s.shard]
	if s.buf, err = r.ts.cfg.Memory.Send.Get(ctx, int(pc.end-pc.off)); err != nil {
		return err
	}
	defer func() {
		if err != nil {
			s.buf.Release()
			s.buf = nil
		}
	}()
	req := wire.Read{Common: r.common(s.shard), Tag: b.tag, Off: pc.off, N: pc.end - pc.off}
	req.Flags |= wire.FlagExact
	r.spend(pc)
	rep, err := r.ts.read(ctx, t, wire.AppendRead(nil, &req), s.buf, nil)
	switch {
	case err != nil:
		r.ts.report(t, err)
		return err
	case rep.Status == wire.StatusGone:
		return fmt.Errorf("target %v: %w", t, errGone)
	case rep.Status != wire.StatusOK:
		return statusError(t, wire.OpRead, rep)
	}
	_, _, crcs, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return err
	}
	s.n = rep.Pushed
	if err := r.verify(s.shard, pc.off, s.buf.Bytes()[:s.n], crcs); err != nil {
		return targetError(t, err)
	}
	return nil
}
