package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"rfs"
	"rfs/erasure"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// errCannotFold means that a fold must wait: a member is away or behind, a version is not settled, or a TRIM has overtaken it.
var errCannotFold = errors.New("stripe cannot be folded now")

// fold makes a new Full version out of the base and the complete overlays, on all live members:
//
//	settle all versions          so that no new one can come up to the fold's tag
//	read the k base shards       exactly those of the base's tag
//	apply the overlays in order  from this parity target's own store
//	encode
//	PREPARE to all               parity targets get the bytes, data targets merge their own versions
//	QUERY all                    if a TRIM has reached any since the stripe was settled, the fold may have dead bytes
//	COMMIT to all
//
// The fold has the tag of the last overlay that it includes. It has no new content, so
// that readers may see the fold or the overlays. If a step fails, the fold is dropped again.
func (l *stripeLeader) fold(ctx context.Context, t *target) (err error) {
	unlock, err := l.s.leaderLocks.lock(ctx, l.Stripe)
	if err != nil {
		return err
	}
	defer unlock()
	f, err := l.planFold(ctx, t)
	if err != nil {
		return err
	}
	done, err := l.startHeavy(ctx)
	if err != nil {
		return err
	}
	defer done()
	defer f.free()
	if err = f.run(ctx); errors.Is(err, errCannotFold) {
		return err
	}
	if err != nil {
		l.s.counts.foldErrors.Add(1)
		l.s.log.Warn("fold failed", "inode", l.Inode, "stripe", l.Stripe.Stripe, "err", err)
		return err
	}
	l.s.counts.folds.Add(1)
	return nil
}

// A folding is one fold under way.
type folding struct {
	*stripeLeader
	t        *target
	key      rfs.ShardKey // of the leader's own shard
	base     stripe.Version
	overlays []stripe.Version // complete, in order
	id       stripe.ID
	length   []uint32 // of each position's new version
	shards   []transport.Buf
}

// newFolding begins a folding on the leader's own target.
func (l *stripeLeader) newFolding(t *target) *folding {
	return &folding{stripeLeader: l, t: t, key: rfs.ShardKey{Inode: l.Inode, Stripe: l.Stripe.Stripe, Shard: uint8(l.slot.Index(t.id))}}
}

// planFold settles the stripe, and checks that all members are readable and have the same base.
func (l *stripeLeader) planFold(ctx context.Context, t *target) (*folding, error) {
	if !l.m.CanWrite(l.pool, l.slot) { // the overlays are on m+1 members, and a fold would be on too few
		return nil, errCannotFold
	}
	for _, m := range l.view.Members {
		if !m.Readable {
			return nil, errCannotFold
		}
	}
	f := l.newFolding(t)
	vs, err := t.versions(f.key)
	if err != nil {
		return nil, err
	}
	floor := foldFloor(vs)
	if _, err := l.resolveLocked(ctx, floor); err != nil {
		return nil, err
	}
	if vs, err = t.versions(f.key); err != nil {
		return nil, err
	}
	if b := stripe.Base(vs); b != nil {
		f.base = *b
	}
	for _, v := range vs {
		switch {
		case floor.Less(v.Tag) || !f.base.ID.Less(v.ID):
		case v.State == wire.Prepared:
			return nil, fmt.Errorf("%w: version %v is not settled", errCannotFold, v.Tag)
		case v.Kind == wire.Partial:
			f.overlays = append(f.overlays, v)
		}
	}
	if len(f.overlays) == 0 {
		return nil, errCannotFold
	}
	f.id = stripe.ID{Tag: f.overlays[len(f.overlays)-1].Tag, Kind: wire.Full}
	return f, f.setLengths()
}

// settleAll settles all versions that the leader has, and returns those that are left.
func (f *folding) settleAll(ctx context.Context) ([]stripe.Version, error) {
	vs, err := f.t.versions(f.key)
	if err != nil {
		return nil, err
	}
	for forward := 1; forward > 0; { // f.held is as it was before that
		res, err := f.resolveLocked(ctx, stripe.Highest(vs))
		if err != nil {
			return nil, err
		}
		forward = res.Forward
	}
	return f.t.versions(f.key)
}

// foldFloor returns the tag up to which to fold: that of the last overlay known complete.
// Writes above it may be under way.
func foldFloor(vs []stripe.Version) (t rfs.Tag) {
	for i := range vs {
		if vs[i].Kind == wire.Partial && vs[i].State == wire.Complete {
			t = maxTag(t, vs[i].Tag)
		}
	}
	return t
}

// setLengths checks that all members have the base, and computes the lengths of the new shards. Zeros at the end of a shard are no part of it: a
// truncation wrote them, and the ends of shards tell the size of a file whose writer died.
func (f *folding) setLengths() error {
	f.length = make([]uint32, f.view.K+f.view.M)
	for i := range f.view.K {
		if f.base.W.Has(uint8(i)) {
			f.length[i] = f.base.Length // the most that it can be; a live member's own length follows
		}
	}
	for i, m := range f.view.Members {
		b := stripe.Base(f.held[i])
		if b == nil {
			b = new(stripe.Version)
		}
		if b.Tag != f.base.Tag && (f.base.W.Has(m.Pos) || !b.Tag.IsZero()) {
			return fmt.Errorf("%w: position %d has the base %v, the leader %v", errCannotFold, m.Pos, b.Tag, f.base.Tag)
		}
		if int(m.Pos) < f.view.K {
			f.length[m.Pos] = b.Length
		}
	}
	for _, o := range f.overlays {
		for _, g := range o.Segments {
			switch {
			case int(g.Shard) >= f.view.K:
			case !g.Zero:
				f.length[g.Shard] = max(f.length[g.Shard], g.End())
			case g.End() >= f.length[g.Shard]:
				f.length[g.Shard] = min(f.length[g.Shard], g.Off)
			}
		}
	}
	data, parity := f.length[:f.view.K], f.length[f.view.K:]
	for i := range parity {
		parity[i] = slices.Max(data)
	}
	return nil
}

func (f *folding) free() {
	for _, b := range f.shards {
		if b != nil {
			b.Release()
		}
	}
	f.shards = nil
}

func (f *folding) run(ctx context.Context) error {
	if err := f.read(ctx); err != nil {
		return err
	}
	if err := f.applyOverlays(ctx); err != nil {
		return err
	}
	if err := f.encode(); err != nil {
		return err
	}
	err := f.eachMember(func(i int) error { return f.prepare(ctx, i) })
	if err == nil {
		f.free() // the answers to the QUERYs take memory, too
		err = f.eachMember(func(i int) error { return f.checkTrims(ctx, i) })
	}
	if err != nil {
		return errors.Join(err, f.drop(ctx))
	}
	return f.eachMember(func(i int) error { _, err := f.sendCommitOrAbort(ctx, i, wire.OpCommit, f.id); return err })
}

// drop has all members drop the new version. No member may have got a COMMIT.
func (f *folding) drop(ctx context.Context) error {
	return f.eachMember(func(i int) error { _, err := f.sendCommitOrAbort(ctx, i, wire.OpAbort, f.id); return err })
}

// eachMember calls do for all members at once.
func (f *folding) eachMember(do func(member int) error) error {
	errs := make([]error, len(f.ids))
	var wg sync.WaitGroup
	for i := range f.ids {
		wg.Go(func() { errs[i] = do(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// checkTrims returns errCannotFold if a TRIM has reached the member since the stripe was settled. It may have dropped versions
// after the leader read them, and before a data target merged its own. No later TRIM can part what the fold has joined.
func (f *folding) checkTrims(ctx context.Context, member int) error {
	_, trimmed, err := f.query(ctx, member, rfs.Tag{})
	if err == nil && f.trimmed.Less(trimmed) {
		err = fmt.Errorf("%w: position %d was trimmed below %v meanwhile", errCannotFold, f.view.Members[member].Pos, trimmed)
	}
	return err
}

// read fills the data shards with the base's bytes.
func (f *folding) read(ctx context.Context) error {
	f.shards = make([]transport.Buf, f.view.K+f.view.M)
	src := make(map[uint8]int)
	for i, m := range f.view.Members {
		src[m.Pos] = i
	}
	for i := range f.shards {
		if f.length[i] == 0 {
			continue
		}
		var err error
		if f.shards[i], err = f.s.opts.Background.Get(ctx, int(f.length[i])); err != nil {
			return err
		}
		if i >= f.view.K {
			continue
		}
		if err = f.readShard(ctx, uint8(i), src); err != nil {
			return err
		}
	}
	return nil
}

func (f *folding) readShard(ctx context.Context, pos uint8, src map[uint8]int) error {
	b := f.shards[pos].Bytes()
	if f.base.Tag.IsZero() || !f.base.W.Has(pos) {
		clear(b)
		return nil
	}
	if member, ok := src[pos]; ok {
		n, err := f.readExact(ctx, member, f.base.Tag, 0, uint32(len(b)), f.shards[pos])
		if err == nil {
			clear(b[n:])
			return nil
		}
		f.s.log.Warn("base shard is rebuilt for a fold", "inode", f.Inode, "stripe", f.Stripe.Stripe, "position", pos, "err", err)
	}
	clear(b)
	n := min(len(b), int(f.base.Length))
	return f.reconstruct(ctx, f.base.Tag, f.base.W, src, pos, b[:n])
}

// applyOverlays writes the overlays over the data shards.
func (f *folding) applyOverlays(ctx context.Context) error {
	for _, o := range f.overlays {
		buf, err := f.s.opts.Background.Get(ctx, max(rfs.BlockSize, int(o.Length)))
		if err != nil {
			return err
		}
		err = f.applyOverlay(o, buf.Bytes())
		buf.Release()
		if err != nil {
			return err
		}
	}
	return nil
}

func (f *folding) applyOverlay(o stripe.Version, p []byte) error {
	if _, _, err := f.t.store.ReadVersion(f.key, o.Tag, storeKind(o.Kind), p); err != nil {
		return err
	}
	for i, g := range o.Segments {
		if int(g.Shard) >= f.view.K {
			return fmt.Errorf("overlay %v has a segment of shard %d: %w", o.Tag, g.Shard, rfs.ErrCorrupt)
		}
		var b []byte
		if x := f.shards[g.Shard]; x != nil {
			b = x.Bytes()
			b = b[min(int(g.Off), len(b)):min(int(g.Off+g.Len), len(b))]
		}
		switch {
		case g.Zero:
			clear(b)
			continue
		case g.Mask:
		case i+1 < len(o.Segments) && o.Segments[i+1].Mask:
			rfs.CopyMasked(b, p[:g.Len], p[g.Len:], 0)
		default:
			copy(b, p[:g.Len])
		}
		p = p[g.Len:]
	}
	return nil
}

func (f *folding) encode() error {
	code, err := erasure.New(f.view.K, f.view.M)
	if err != nil {
		return err
	}
	all := make([][]byte, len(f.shards))
	for i, b := range f.shards {
		if b != nil {
			all[i] = b.Bytes()
		}
	}
	if f.length[f.view.K] == 0 {
		return nil // all shards are zeros
	}
	return code.Encode(all[:f.view.K], all[f.view.K:])
}

// prepare sends a member its part of the fold. A data target gets no bytes: it merges its own versions.
func (f *folding) prepare(ctx context.Context, member int) error {
	c := f.common(member)
	pos := c.Key.Shard
	p := wire.Prepare{Common: c, Tag: f.id.Tag, Length: f.length[pos]}
	for i := range f.shards {
		p.W.Add(uint8(i))
	}
	p.Flags = wire.FlagFold
	if int(pos) < f.view.K {
		p.Flags |= wire.FlagLocal
		_, err := f.call(ctx, member, wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, nil), nil, nil)
		return err
	}
	var src transport.Buf
	var crcs []uint32
	if f.shards[pos] != nil {
		src = f.shards[pos]
		crcs = blockCRCs(c.Key, src.Bytes())
	}
	_, err := f.call(ctx, member, wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, crcs), src, nil)
	return err
}
