package stripeio

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/placement"
	"rfs/transport/wire"
)

// Find returns the first offset at or after off that may have data or, if data is false, that certainly has none. size
// is the object's size. It returns io.EOF if no data follows.
//
// A version counts as soon as a target has it, also while it is not known to be complete. The gaps between written
// bytes in a Full version count as data, as POSIX allows.
//
// All bytes before filled were written. A shard without a version there is lost, and counts as data: a copy must fail.
func (o *Object) Find(ctx context.Context, off, size, filled int64, data bool) (int64, error) {
	o.ts.PushCommits(ctx) // only a complete version makes holes
	x := seeker{obj: o, slots: map[rfs.SlotID]*listing{}, max: 2, filled: filled}
	for at := off; at < size; {
		stripe, in := o.Layout.Stripe(at)
		written, err := x.stripe(ctx, stripe)
		if err != nil {
			return 0, fmt.Errorf("seek in %v from %d: %w", o.ID, off, err)
		}
		if to := seekIn(o.Layout, written, in, data); to < o.Layout.StripeSize() {
			if data && at-in+to >= size { // a version may reach beyond the end of the file
				break
			}
			return min(at-in+to, size), nil
		}
		at += o.Layout.StripeSize() - in
		if data && at >= filled {
			at = max(at, x.skip(stripe)*o.Layout.StripeSize())
		}
	}
	if data {
		return 0, io.EOF
	}
	return size, nil
}

// extents is a set of offsets in a shard.
type extents = stripebuf.Extents[uint32]

// seekIn returns the first offset of a stripe, at or after in, that was written or, if data is false, that was not. It
// returns the stripe's size if there is none.
func seekIn(l rfs.Layout, written []extents, in int64, data bool) int64 {
	if written == nil {
		if data {
			return l.StripeSize()
		}
		return in
	}
	for in < l.StripeSize() {
		shard, off, n := l.Locate(in)
		if to := written[shard].Next(off, data, math.MaxUint32); to < off+n {
			return in + int64(to-off)
		}
		in += int64(n)
	}
	return l.StripeSize()
}

// A seeker goes through the stripes of a file in order, and learns from the targets which bytes were ever written. One
// LIST covers several stripes of a slot, and says where the slot's next one is. So a hole of any length costs no
// more than a call for each slot.
type seeker struct {
	obj   *Object
	slots map[rfs.SlotID]*listing
	max   uint32 // the most stripes that the next LIST covers
	empty int    // number of consecutive empty stripes

	filled int64 // as in Find
}

// A listing covers the file's stripes below end in one slot. It maps each stripe to the written ranges of its data
// shards.
type listing struct {
	end     uint64
	written map[uint32][]extents
	stored  map[uint32]rfs.ShardSet // the data shards that a version covers, be it with zeros
}

func newListing() *listing {
	return &listing{end: 1 << 32, written: map[uint32][]extents{}, stored: map[uint32]rfs.ShardSet{}}
}

// stripe returns the written bytes of each data shard, nil if there are none.
func (x *seeker) stripe(ctx context.Context, stripe uint32) ([]extents, error) {
	_, slot, err := x.obj.ts.Map().Slot(x.obj.Layout, stripe)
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
	return x.withLost(l, stripe), nil
}

// withLost returns the written bytes of a stripe's data shards, together with those that the targets have lost.
func (x *seeker) withLost(l *listing, stripe uint32) []extents {
	layout, written, stored := x.obj.Layout, l.written[stripe], l.stored[stripe]
	filled := min(max(x.filled-int64(stripe)*layout.StripeSize(), 0), layout.StripeSize())
	for shard := range layout.K {
		if n := layout.ShardLen(shard, filled); n > 0 && !stored.Has(shard) {
			if written == nil {
				written = make([]extents, layout.K)
			}
			written[shard].Add(0, n)
		}
	}
	return written
}

// skip returns the next stripe after the given one that may have bytes. It can skip far once all slots have been
// listed.
func (x *seeker) skip(stripe uint32) int64 {
	next := uint64(stripe) + 1
	if pool := x.obj.ts.Map().Pool(x.obj.Layout.Pool); pool == nil || x.empty < len(pool.Slots) {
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

// list gets a listing that starts at stripe from the targets of its slot. It retries until they answer.
func (x *seeker) list(ctx context.Context, stripe uint32) (*listing, error) {
	back := retryPause
	for {
		news := x.obj.ts.nextMap()
		m := x.obj.ts.Map()
		_, slot, err := m.Slot(x.obj.Layout, stripe)
		if err != nil {
			return nil, err
		}
		l, err := x.ask(ctx, m, slot, stripe)
		if err == nil {
			return l, nil
		}
		x.obj.ts.log.Debug("seek waits", "inode", x.obj.ID, "stripe", stripe, "err", err)
		if err := x.obj.ts.awaitMap(ctx, back.Next(), news); err != nil {
			return nil, err
		}
	}
}

// ask asks one parity target, which knows the written bytes of all data shards, or all data targets when no parity
// target answers.
func (x *seeker) ask(ctx context.Context, m *placement.Map, slot *placement.Slot, stripe uint32) (*listing, error) {
	var errs []error
	k := int(x.obj.Layout.K)
	for i := k; i < len(slot.Members); i++ {
		if !m.Readable(slot, i) {
			continue
		}
		l := newListing()
		err := x.askMember(ctx, slot, i, stripe, l)
		if err == nil {
			return l, nil
		}
		errs = append(errs, err)
	}
	l := newListing()
	for i := range k {
		if !m.Readable(slot, i) {
			return nil, errors.Join(append(errs, unreadable(slot.Members[i]))...)
		}
		if err := x.askMember(ctx, slot, i, stripe, l); err != nil {
			return nil, errors.Join(append(errs, err)...)
		}
	}
	return l, nil
}

// askMember adds a member's stripes to l.
func (x *seeker) askMember(ctx context.Context, slot *placement.Slot, pos int, stripe uint32, l *listing) error {
	return x.obj.listMember(ctx, slot, pos, stripe, x.max, func(r wire.ListReply, page []byte) error {
		if r.More && r.NextInode == x.obj.ID {
			l.end = min(l.end, uint64(r.NextStripe))
		}
		return l.add(x.obj, uint8(pos), r.Count, page)
	})
}

// add adds those entries of a LIST's page that belong to the file.
func (l *listing) add(o *Object, pos uint8, count uint32, page []byte) error {
	for range count {
		key, n, rest, err := wire.DecodeListed(page)
		if err != nil {
			return err
		}
		if key.Inode != o.ID {
			return nil // all following entries belong to other files, too
		}
		written, stored := l.written[key.Stripe], l.stored[key.Stripe]
		if written == nil {
			written = make([]extents, o.Layout.K)
		}
		for page = rest; n > 0; n-- {
			var v wire.Version
			if v, page, err = wire.DecodeVersion(page); err != nil {
				return err
			}
			addWritten(written, &v, pos)
			for shard := range o.Layout.K {
				if v.Kind == wire.Full || v.W.Has(shard) {
					stored.Add(shard)
				}
			}
		}
		l.stored[key.Stripe] = stored
		for i := range written {
			if len(written[i]) > 0 {
				l.written[key.Stripe] = written
			}
		}
	}
	return nil
}

// addWritten adds a version, as listed by the member at pos, to the written ranges of the data shards. An incomplete
// version may still be dropped, so it creates no holes.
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
				written[i].Add(0, v.Length)
			}
		}
		return
	}
	for i := range v.Segments.Len() {
		g := v.Segments.At(i)
		switch {
		case int(g.Shard) >= len(written):
		case !g.Zero:
			written[g.Shard].Add(g.Off, g.Off+g.Len)
		case complete:
			written[g.Shard].Cut(g.Off, g.Off+g.Len)
		}
	}
}
