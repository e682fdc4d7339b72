package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"

	"rfs"
	"rfs/erasure"
	"rfs/internal/base/parallel"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// ErrCannotFold means that a fold must be retried later: a member is down or out of sync, a version is not settled, or
// a TRIM arrived during the fold.
var ErrCannotFold = errors.New("stripe cannot be folded now")

// Fold makes a new Full version out of the base and the complete overlays, on all live members:
//
//	settle all versions          so that no new one can come up to the fold's tag
//	check empty base shards      they may have lost their bytes
//	read the k base shards       exactly those of the base's tag
//	apply the overlays in order  from this parity target's own store
//	encode
//	PREPARE to all               parity targets get the bytes, data targets merge their own versions
//	QUERY all                    if a TRIM has reached any since the stripe was settled, the fold may have dead bytes
//	COMMIT to all
//
// The fold comes right after the last overlay that it includes (tagAfter). It has no new content, so it does not matter
// whether readers see the fold or the overlays. If a step before the COMMIT fails, the fold is aborted.
//
// A scheme with one parity shard also folds while that shard's target is down. The data targets then only merge their
// own versions. The leader is one of them and does not see the others' overlays, so a member that asks for the fold
// passes the tag of its last complete overlay as upTo.
func (ld *Leader) Fold(ctx context.Context, t *chore.Target, j heal.Job, upTo rfs.Tag) error {
	f := ld.newFolding(t, j)
	unlock, err := f.locks.Lock(ctx, f.Stripe)
	if err != nil {
		return err
	}
	defer unlock()
	if err := f.plan(ctx, upTo); err != nil {
		return err
	}
	done, err := f.StartHeavy(ctx)
	if err != nil {
		return err
	}
	defer done()
	defer f.free()
	if err = f.run(ctx); errors.Is(err, ErrCannotFold) {
		return err
	}
	if err != nil {
		f.Counts.FoldErrors.Add(1)
		f.host.Log.Warn("fold failed", "inode", f.Inode, "stripe", f.Stripe.Stripe, "err", err)
		return err
	}
	f.Counts.Folds.Add(1)
	return nil
}

// A folding holds a whole stripe in memory while the leader writes it: for a fold, a gathered write or a repack.
type folding struct {
	work
	t        *chore.Target
	key      rfs.ShardKey // the key of the leader's own shard
	base     stripe.Version
	overlays []stripe.Version // the complete overlays, in the order of their tags
	id       stripe.ID
	length   []uint32 // the length of the new version at each position
	shards   []transport.Buf
}

func (ld *Leader) newFolding(t *chore.Target, j heal.Job) *folding {
	return &folding{work: work{Leader: ld, Job: j}, t: t, key: rfs.ShardKey{Inode: j.Inode, Stripe: j.Stripe.Stripe, Shard: uint8(j.Slot.Position(t.ID))}}
}

// lastOverlay returns the tag of the last overlay that is known to be complete.
func lastOverlay(vs []stripe.Version) rfs.Tag {
	return peer.HighestOf(vs, func(v *stripe.Version) bool { return v.Kind == wire.Partial && v.State == wire.Complete })
}

// plan settles the stripe, and checks that all members are readable and have the same, intact base.
func (f *folding) plan(ctx context.Context, upTo rfs.Tag) error {
	if !f.Slot.CanFold() {
		return ErrCannotFold
	}
	vs, err := peer.Stored(f.t.Store, f.key)
	if err != nil {
		return err
	}
	floor := peer.MaxTag(upTo, lastOverlay(vs)) // newer writes may still be in flight
	floor.Seq = math.MaxUint32                  // earlier attempts are settled, too
	if vs, err = f.settleUpTo(ctx, floor); err != nil {
		return err
	}
	if b := stripe.Base(vs); b != nil {
		f.base = *b
	}
	if f.overlays, err = f.overlaysUpTo(floor, vs); err != nil {
		return err
	}
	if len(f.overlays) == 0 {
		return ErrCannotFold
	}
	f.id = stripe.ID{Tag: f.tagAfter(f.overlays[len(f.overlays)-1].Tag), Kind: wire.Full}
	if err := f.setLengths(); err != nil {
		return err
	}
	err = f.CheckEmpty(ctx, &f.base, f.stored)
	if err == nil || errors.Is(err, heal.ErrUnchecked) && mostUnchecked.Want(f.overlays, 0) {
		return nil
	}
	return fmt.Errorf("%w: %w", ErrCannotFold, err)
}

// tagAfter returns the tag of a fold: that of its last overlay, with a random higher Seq. A member that was down or has
// crashed may have an earlier fold up to the same overlay, with bytes that the others have lost or trimmed since. Under
// the same tag, its shard would pass for a part of this fold, and spoil each rebuild.
//
// Targets of release 0.4 would take the tag for that of a write, and not store the session's real write with this Seq.
func (f *folding) tagAfter(last rfs.Tag) rfs.Tag {
	if room := math.MaxUint32 - last.Seq; room > 0 && f.Slot.Map.Has(withFoldTags) {
		last.Seq += 1 + rand.Uint32N(room)
	}
	return last
}

// settleUpTo settles the stripe up to floor, and returns the versions of all its data shards in order. A parity target
// stores them all. A data target has only those of its own shard, so it joins the members' lists.
func (f *folding) settleUpTo(ctx context.Context, floor rfs.Tag) ([]stripe.Version, error) {
	res, err := f.resolveLocked(ctx, floor)
	if err != nil {
		return nil, err
	}
	if f.hasParity() {
		return peer.Stored(f.t.Store, f.key)
	}
	if res.Forward+res.Back > 0 { // the lists are from before these changes
		if res, err = f.resolveLocked(ctx, floor); err != nil || res.Forward+res.Back > 0 {
			return nil, cmp.Or(err, ErrCannotFold)
		}
	}
	vs := slices.Concat(f.stored...)
	slices.SortFunc(vs, func(a, b stripe.Version) int { return a.Compare(b.ID) })
	return vs, nil
}

// settleAll settles all versions that the leader has, and returns those that are left.
func (f *folding) settleAll(ctx context.Context) ([]stripe.Version, error) {
	vs, err := peer.Stored(f.t.Store, f.key)
	if err != nil {
		return nil, err
	}
	// Repeat until a round completes no version, because f.stored shows the state at the start of the round.
	for forward := 1; forward > 0; {
		res, err := f.resolveLocked(ctx, stripe.Highest(vs))
		if err != nil {
			return nil, err
		}
		forward = res.Forward
	}
	return peer.Stored(f.t.Store, f.key)
}

// setLengths checks that all members have the base, and computes the lengths of the new shards. Zeros that a
// truncation wrote at the end of a shard are cut off, because the size of a file whose writer died is recovered from
// the lengths of its shards.
func (f *folding) setLengths() error {
	f.length = make([]uint32, f.View.K+f.View.M)
	for i := range f.View.K {
		if f.base.W.Has(uint8(i)) {
			f.length[i] = f.base.Length // an upper bound; live members give the exact length below
		}
	}
	for i, m := range f.View.Members {
		b := cmp.Or(stripe.Base(f.stored[i]), new(stripe.Version))
		if b.Tag != f.base.Tag && (f.base.W.Has(m.Pos) || !b.Tag.IsZero()) {
			return fmt.Errorf("%w: position %d has the base %v, the leader %v", ErrCannotFold, m.Pos, b.Tag, f.base.Tag)
		}
		if int(m.Pos) < f.View.K {
			f.length[m.Pos] = b.Length
		}
	}
	data, parity := f.length[:f.View.K], f.length[f.View.K:]
	for _, o := range f.overlays {
		followSegments(data, o.Segments)
	}
	for i := range parity {
		parity[i] = slices.Max(data)
	}
	return nil
}

// overlaysUpTo returns the overlays in vs that lie above the base, up to the tag last. It fails if a version in that
// range is only prepared.
func (f *folding) overlaysUpTo(last rfs.Tag, vs []stripe.Version) (overlays []stripe.Version, err error) {
	for _, v := range vs {
		switch {
		case last.Less(v.Tag) || !f.base.ID.Less(v.ID):
		case v.State == wire.Prepared:
			return nil, fmt.Errorf("%w: version %v is not settled", ErrCannotFold, v.Tag)
		case v.Kind == wire.Partial:
			overlays = append(overlays, v)
		}
	}
	return overlays, nil
}

// hasParity reports whether the leader is a parity target. A data target leads only if no parity target is readable.
func (f *folding) hasParity() bool { return int(f.key.Shard) >= f.View.K }

// followSegments updates the lengths of the data shards for an overlay with the given segments.
func followSegments(lengths []uint32, segs []wire.Segment) {
	for _, g := range segs {
		switch {
		case int(g.Shard) >= len(lengths):
		case !g.Zero:
			lengths[g.Shard] = max(lengths[g.Shard], g.End())
		case g.End() >= lengths[g.Shard]:
			lengths[g.Shard] = min(lengths[g.Shard], g.Off)
		}
	}
}

func (f *folding) free() {
	chore.Release(f.shards)
	f.shards = nil
}

func (f *folding) run(ctx context.Context) error {
	if f.hasParity() {
		if err := f.computeParity(ctx); err != nil {
			return err
		}
	}
	err := f.eachMember(func(i int) error { return f.prepare(ctx, i) })
	if err == nil {
		f.free() // make room for the replies to the QUERYs
		err = f.eachMember(func(i int) error { return f.checkTrims(ctx, i) })
	}
	if err != nil {
		return errors.Join(err, f.tellAll(ctx, wire.OpAbort))
	}
	return f.tellAll(ctx, wire.OpCommit)
}

// computeParity fills f.shards with the base, the overlays on top of it, and their parity.
func (f *folding) computeParity(ctx context.Context) error {
	if err := f.read(ctx); err != nil {
		return err
	}
	for _, o := range f.overlays {
		if err := f.applyOverlay(ctx, o); err != nil {
			return err
		}
	}
	return f.encode()
}

// tellAll sends a COMMIT or an ABORT of the new version to all members. The caller must not abort once any member may
// have received a COMMIT.
func (f *folding) tellAll(ctx context.Context, op wire.Op) error {
	return f.eachMember(func(i int) error { _, err := f.sendCommitOrAbort(ctx, i, op, f.id); return err })
}

// eachMember calls do for all members at once.
func (l *work) eachMember(do func(member int) error) error {
	return parallel.For(len(l.Targets), len(l.Targets), do)
}

// checkTrims returns ErrCannotFold if a TRIM has reached the member since the stripe was settled. Such a TRIM may
// have dropped versions after the leader read them but before a data target merged its own copies, so that data and
// parity would disagree. A TRIM after this check cannot split the merged version.
func (f *folding) checkTrims(ctx context.Context, member int) error {
	rep, _, err := f.Query(ctx, member, rfs.Tag{})
	if err == nil && f.trimmed.Less(rep.Trimmed) {
		err = fmt.Errorf("%w: position %d was trimmed below %v meanwhile", ErrCannotFold, f.View.Members[member].Pos, rep.Trimmed)
	}
	return err
}

// read fills the data shards with the base's bytes.
func (f *folding) read(ctx context.Context) error {
	f.shards = make([]transport.Buf, f.View.K+f.View.M)
	src := make(map[uint8]int)
	for i, m := range f.View.Members {
		src[m.Pos] = i
	}
	for i := range f.shards {
		if f.length[i] == 0 {
			continue
		}
		var err error
		if f.shards[i], err = f.host.Memory.Get(ctx, int(f.length[i])); err != nil {
			return err
		}
		if i >= f.View.K {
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
		n, err := f.ReadExact(ctx, member, f.base.Tag, 0, uint32(len(b)), f.shards[pos])
		if err == nil {
			clear(b[n:])
			return nil
		}
		f.host.Log.Warn("base shard is rebuilt for a fold", "inode", f.Inode, "stripe", f.Stripe.Stripe, "position", pos, "err", err)
	}
	clear(b)
	n := min(len(b), int(f.base.Length))
	return f.Reconstruct(ctx, f.base.Tag, f.base.W, src, pos, b[:n])
}

func (f *folding) applyOverlay(ctx context.Context, o stripe.Version) error {
	buf, err := f.host.Memory.Get(ctx, max(rfs.BlockSize, int(o.Length)))
	if err != nil {
		return err
	}
	defer buf.Release()
	p := buf.Bytes()
	if _, _, err := f.t.Store.ReadVersion(f.key, o.Tag, peer.StoreKind(o.Kind), p); err != nil {
		f.RepairSoon(f.t, err)
		return err
	}
	for i, g := range o.Segments {
		if int(g.Shard) >= f.View.K {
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
	code, err := erasure.New(f.View.K, f.View.M)
	if err != nil {
		return err
	}
	all := make([][]byte, len(f.shards))
	for i, b := range f.shards {
		if b != nil {
			all[i] = b.Bytes()
		}
	}
	if f.length[f.View.K] == 0 {
		return nil // all shards are zeros
	}
	return code.Encode(all[:f.View.K], all[f.View.K:])
}

// prepare sends a member its part of the fold. A data target gets no bytes: it merges its own versions.
func (f *folding) prepare(ctx context.Context, member int) error {
	c := f.Common(member)
	pos := c.Key.Shard
	p := wire.Prepare{Common: c, Tag: f.id.Tag, Length: f.length[pos]}
	for i := range f.length {
		p.W.Add(uint8(i))
	}
	p.Flags = wire.FlagFold
	var src transport.Buf
	var crcs []uint32
	if int(pos) < f.View.K {
		p.Flags |= wire.FlagLocal
	} else if f.shards[pos] != nil {
		src = f.shards[pos]
		crcs = peer.BlockCRCs(c.Key, src.Bytes())
	}
	_, err := f.Call(ctx, member, wire.OpPrepare, wire.AppendPrepare(nil, &p, nil, crcs), src, nil)
	return err
}
