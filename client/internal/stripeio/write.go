package stripeio

import (
	"context"

	"rfs"
	"rfs/client/internal/stripebuf"
	"rfs/transport/wire"
)

// A Plan says which kind of version carries the bytes of a buffer.
type Plan struct {
	Kind wire.Kind
	// All puts every data target into W of a Full version. Targets without bytes may have an older version, which this
	// one replaces.
	All bool
	// Together asks the slot's leader to combine the bytes with those of other clients. If these do not arrive soon,
	// Kind applies.
	Together bool
	// Masks lets short runs of bytes share a segment of a Partial version (scattered.go).
	Masks bool
	// Files lists the member files, if the stripe is a pack.
	Files []rfs.InodeID
	// Synced says that the caller syncs the bytes before anybody relies on them, so that the client needs no copy to
	// send them again.
	Synced bool
	// Flush asks the targets to make the version durable before they answer. If all do, no SYNC has to follow.
	Flush bool
	// Behind says that no write waits for the bytes, so that their PREPAREs may wait to share messages (outbox.go).
	Behind bool
	// Source, if not nil, is asked before the write takes a tag, which puts it above the writes of other clients.
	Source Source
}

// A Source has the bytes of a write. Wanted fails once it has given them up.
type Source interface{ Wanted() error }

// Write returns when the bytes of b are committed. They must not change meanwhile.
func (o *Object) Write(ctx context.Context, b *stripebuf.Buffer, p Plan) error {
	w := o.newVersion(b.Stripe, p.Kind)
	defer w.free()
	w.source, w.flushes = p.Source, p.Flush
	w.shares = p.Behind && !p.Flush && b.Memory() <= maxSharing && o.ts.Map().Has(withSharedPrepares)
	if p.Together && w.checkWanted() == nil && w.writeTogether(ctx, b) == nil {
		return nil
	}
	commit := func() error { return w.commitCopy(ctx, o.ts.Tag(), p.Files) }
	if p.Synced {
		commit = func() error { return w.commit(ctx, o.ts.Tag()) }
	}
	if p.Kind == wire.Full {
		return w.sendFull(ctx, b, p.All, commit)
	}
	return w.sendParts(ctx, b, writeSet(b, false), p.Masks, commit)
}

// sendFull waits for the send window, makes w the Full version of b, and calls send.
func (w *version) sendFull(ctx context.Context, b *stripebuf.Buffer, all bool, send func() error) error {
	return w.inTurn(ctx, writeSet(b, all), b, func() error {
		if err := w.encode(ctx, b, all); err != nil {
			return err
		}
		return send()
	})
}

// sendParts is sendFull for each Partial version that the bytes of b need.
func (w *version) sendParts(ctx context.Context, b *stripebuf.Buffer, set rfs.ShardSet, masks bool, send func() error) (err error) {
	for at := (cursor{}); err == nil && at.hasMore(b); {
		err = w.inTurn(ctx, set, b, func() error {
			if more, err := w.nextPartial(ctx, b, &at, masks); err != nil || !more {
				return err
			}
			w.flushes = w.flushes && !at.hasMore(b) // several versions share one SYNC
			return send()
		})
	}
	return err
}

// Zero writes zeros over n bytes from offset in of a stripe.
func (o *Object) Zero(ctx context.Context, stripe uint32, in, n int64) error {
	return o.zero(ctx, stripe, in, n, o.ts.Tag(), nil)
}

// zero implements Zero. A whole stripe gets an empty Full version, and a part of one gets a Partial version with Zero
// segments. above is as in version.
func (o *Object) zero(ctx context.Context, stripe uint32, in, n int64, tag rfs.Tag, above func() error) error {
	w := o.newVersion(stripe, wire.Partial)
	defer w.free()
	w.above = above
	if n == o.Layout.StripeSize() {
		w.kind = wire.Full
		for i := range o.Layout.Width() {
			w.w.Add(uint8(i))
		}
		return w.commit(ctx, tag)
	}
	for i := range o.Layout.K {
		if off, end := stripebuf.ShardRange(o.Layout, in, int(n), i); off < end {
			w.segs = append(w.segs, wire.Segment{Shard: i, Zero: true, Off: off, Len: end - off})
		}
	}
	w.overlay(view{})
	return w.commit(ctx, tag)
}

// writeSet returns the shards of a version of b: the parity shards, and the data shards with dirty bytes. If all is
// set, it returns every shard.
func writeSet(b *stripebuf.Buffer, all bool) (w rfs.ShardSet) {
	l := b.Layout
	for i := range uint8(l.Width()) {
		if all || i >= l.K || b.Shards[i].Dirty.End() > 0 {
			w.Add(i)
		}
	}
	return w
}

// CheaperFull reports whether a Full version, with zeros in the gaps, moves no more bytes than a Partial one.
func CheaperFull(b *stripebuf.Buffer) bool {
	var full, dirty int64
	for i := range b.Shards {
		s := &b.Shards[i]
		if !s.Contiguous() {
			return false
		}
		full += int64(s.Dirty.End())
		dirty += int64(s.Dirty.Size())
	}
	m := int64(b.Layout.M)
	return full+m*int64(b.Longest()) <= (m+1)*dirty
}
