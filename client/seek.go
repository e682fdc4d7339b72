package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"rfs"
	"rfs/placement"
	"rfs/transport/wire"
)

// seek returns the first offset from off on that may hold data, or that surely holds none.
//
// Dirty bytes of this client are written first; those of other clients are on the
// targets when their write returns. A version counts as soon as a target has it, also while it is
// not known to be complete. The gaps between written bytes in a full version count as data, as POSIX allows.
func (ino *inode) seek(ctx context.Context, off int64, data bool) (int64, error) {
	ctx, done := ino.fs.callContext(ctx)
	defer done()
	size, err := ino.sizeNow(ctx, max(off, 0), math.MaxInt64)
	if err != nil {
		return 0, err
	}
	if off < 0 || off >= size {
		return 0, io.EOF
	}
	if ino.placeNow().Pack != 0 { // it has no holes
		if data {
			return off, nil
		}
		return size, nil
	}
	if err := ino.flush(ctx); err != nil {
		return 0, err
	}
	if ino.currentRefusal() != nil { // the targets do not know of all bytes
		if data {
			return off, nil
		}
		return size, nil
	}
	ino.fs.commits.push(ctx) // only a complete version makes holes
	x := seeker{ino: ino, slots: map[rfs.SlotID]*listing{}, max: 2}
	for at := off; at < size; {
		stripe, in := ino.layout.Stripe(at)
		written, err := x.stripe(ctx, stripe)
		if err != nil {
			return 0, fmt.Errorf("seek in %v from %d: %w", ino.id, off, err)
		}
		if to := seekIn(ino.layout, written, in, data); to < ino.layout.StripeSize() {
			if data && at-in+to >= size { // a version may reach past the end of the file
				break
			}
			return min(at-in+to, size), nil
		}
		at += ino.layout.StripeSize() - in
		if data {
			at = max(at, x.skip(stripe)*ino.layout.StripeSize())
		}
	}
	if data {
		return 0, io.EOF
	}
	return size, nil
}

// seekIn returns the first offset of a stripe from in on that is among the written bytes of its data shards, or is not,
// and the stripe's size if there is none.
func seekIn(l rfs.Layout, written []extents, in int64, data bool) int64 {
	if written == nil {
		if data {
			return l.StripeSize()
		}
		return in
	}
	for in < l.StripeSize() {
		shard, off, n := l.Locate(in)
		if to := next(written[shard], off, data); to < off+n {
			return in + int64(to-off)
		}
		in += int64(n)
	}
	return l.StripeSize()
}

// next returns the first offset from off on that is in the set e, or is not.
func next(e extents, off uint32, in bool) uint32 {
	for _, x := range e {
		switch {
		case x.end <= off:
		case in:
			return max(off, x.off)
		case off < x.off:
			return off
		default:
			off = x.end
		}
	}
	if in {
		return math.MaxUint32
	}
	return off
}

// A seeker goes through the stripes of a file in order, and learns from the targets which bytes were ever written. One
// LIST covers several stripes of a slot, and says where the slot's next one is. So a hole of any length costs no
// more than a call for each slot.
type seeker struct {
	ino   *inode
	slots map[rfs.SlotID]*listing
	max   uint32 // the most stripes that the next LIST covers
	empty int    // stripes without bytes in a row
}

// A listing has the written bytes of each data shard, by stripe, of all the file's stripes below end in one slot.
type listing struct {
	end     uint64
	written map[uint32][]extents
}

// stripe returns the written bytes of each data shard, nil if there are none.
func (x *seeker) stripe(ctx context.Context, stripe uint32) ([]extents, error) {
	_, slot, err := x.ino.fs.Map().Slot(x.ino.layout, stripe)
	if err != nil {
		return nil, err
	}
	l := x.slots[slot.ID]
	if l == nil || l.end <= uint64(stripe) {
		if l, err = x.list(ctx, stripe); err != nil {
			return nil, err
		}
		x.slots[slot.ID] = l
		x.max = min(2*x.max, 256)
	}
	x.empty++
	if l.written[stripe] != nil {
		x.empty = 0
	}
	return l.written[stripe], nil
}

// skip returns a stripe above the given one below which there are no bytes: a far one when all slots have been listed.
func (x *seeker) skip(stripe uint32) int64 {
	next := uint64(stripe) + 1
	if pool := x.ino.fs.Map().Pool(x.ino.layout.Pool); pool == nil || x.empty < len(pool.Slots) {
		return int64(next)
	}
	far := uint64(1) << 32
	for _, l := range x.slots {
		far = min(far, l.end)
		for s := range l.written {
			if uint64(s) >= next {
				far = min(far, uint64(s))
			}
		}
	}
	x.empty = 0
	return int64(max(next, far))
}

// list asks the targets of a stripe's slot for a listing from the stripe on, until they answer.
func (x *seeker) list(ctx context.Context, stripe uint32) (*listing, error) {
	fs := x.ino.fs
	back := retryPause
	for {
		news := fs.nextMap()
		m := fs.Map()
		pool, slot, err := m.Slot(x.ino.layout, stripe)
		if err != nil {
			return nil, err
		}
		l, err := x.ask(ctx, m, pool, slot, stripe)
		if err == nil {
			return l, nil
		}
		fs.log.Debug("seek waits", "inode", x.ino.id, "stripe", stripe, "err", err)
		if err := fs.pause(ctx, back.Next(), news); err != nil {
			return nil, err
		}
		if err := fs.refresh(ctx); err != nil {
			return nil, err
		}
	}
}

// ask asks one parity target, which knows the written bytes of all data shards, or all data targets when no parity target answers.
func (x *seeker) ask(ctx context.Context, m *placement.Map, pool *placement.Pool, slot *placement.Slot, stripe uint32) (*listing, error) {
	var errs []error
	k := int(x.ino.layout.K)
	for i := k; i < len(slot.Members); i++ {
		if !m.Readable(slot, i) {
			continue
		}
		l := &listing{end: 1 << 32, written: map[uint32][]extents{}}
		err := x.askMember(ctx, pool, slot, i, stripe, l)
		if err == nil {
			return l, nil
		}
		errs = append(errs, err)
	}
	l := &listing{end: 1 << 32, written: map[uint32][]extents{}}
	for i := range k {
		if !m.Readable(slot, i) {
			return nil, errors.Join(append(errs, fmt.Errorf("target %v is down or syncing: %w", slot.Members[i], rfs.ErrUnavailable))...)
		}
		if err := x.askMember(ctx, pool, slot, i, stripe, l); err != nil {
			return nil, errors.Join(append(errs, err)...)
		}
	}
	return l, nil
}

// listRoom is lent for the answer to a LIST, in bytes.
const listRoom = 256 << 10

// askMember adds a member's stripes to l.
func (x *seeker) askMember(ctx context.Context, pool *placement.Pool, slot *placement.Slot, pos int, stripe uint32, l *listing) error {
	fs := x.ino.fs
	ctx, cancel := context.WithTimeout(ctx, fs.cfg.CallTimeout)
	defer cancel()
	if err := fs.readShare.Acquire(ctx, listRoom); err != nil {
		return ended(ctx)
	}
	defer fs.readShare.Release(listRoom)
	buf, err := fs.readMem.Get(ctx, listRoom)
	if err != nil {
		return err
	}
	defer buf.Release()
	t := slot.Members[pos]
	req := wire.List{Max: x.max, Common: wire.Common{
		Target: t, Key: rfs.ShardKey{Inode: x.ino.id, Stripe: stripe, Shard: uint8(pos)},
		Pool: pool.ID, Slot: slot.ID, Epoch: slot.Epoch, Session: fs.Session(),
	}}
	rep, err := fs.targets.call(ctx, t, wire.OpList, wire.AppendList(nil, &req), nil, buf)
	if err != nil {
		fs.targets.report(t, err)
		return err
	}
	if rep.Status != wire.StatusOK {
		return fmt.Errorf("target %v: %w", t, statusError(wire.OpList, rep))
	}
	r, err := wire.DecodeListReply(rep.Header)
	if err != nil {
		return err
	}
	if r.More && r.NextInode == x.ino.id {
		l.end = min(l.end, uint64(r.NextStripe))
	}
	return l.add(x.ino, uint8(pos), r.Count, buf.Bytes()[:rep.Pushed])
}

// add adds those entries of a LIST's page that belong to the file.
func (l *listing) add(ino *inode, pos uint8, count uint32, page []byte) error {
	for range count {
		key, n, rest, err := wire.DecodeListed(page)
		if err != nil {
			return err
		}
		if key.Inode != ino.id {
			return nil // all following entries belong to other files, too
		}
		written := l.written[key.Stripe]
		if written == nil {
			written = make([]extents, ino.layout.K)
		}
		for page = rest; n > 0; n-- {
			var v wire.Version
			if v, page, err = wire.DecodeVersion(page); err != nil {
				return err
			}
			addWritten(written, &v, pos)
		}
		for i := range written {
			if len(written[i]) > 0 {
				l.written[key.Stripe] = written
			}
		}
	}
	return nil
}

// addWritten adds a version, in the form of the member at pos, to the written bytes of the data shards. A version that is not
// complete may still be dropped, so it makes no holes.
func addWritten(written []extents, v *wire.Version, pos uint8) {
	complete := v.State == wire.Complete
	if v.Kind == wire.Full {
		for i := range written {
			// A parity shard is as long as the longest data shard of the version.
			if own := int(pos) == i; int(pos) < len(written) && !own {
				continue
			}
			if complete {
				written[i] = written[i][:0]
			}
			if v.W.Has(uint8(i)) {
				written[i].add(0, v.Length)
			}
		}
		return
	}
	for i := range v.Segments.Len() {
		g := v.Segments.At(i)
		switch {
		case int(g.Shard) >= len(written):
		case !g.Zero:
			written[g.Shard].add(g.Off, g.Off+g.Len)
		case complete:
			written[g.Shard].cut(g.Off, g.Off+g.Len)
		}
	}
}
