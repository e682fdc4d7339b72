// Package unshare changes the stripes of a file that shares bytes with clones or snapshots.
//
// A write over bytes in extents fills a buffer like any other write. Its write-back then redirects these bytes:
//
//	write    to the file's own object, where the extents still hide them
//	copy     the stripe's shortest extents there too, if it would have too many, and the remnants of old objects
//	sync     the extents have the only durable bytes until now
//	drop     the service takes these bytes out of the extents; the stripes that wait meanwhile share the next command
//
// The buffer counts as written only after these steps. So a crash leaves either the old bytes or the new ones, and
// everything that waits for buffers (fsync, close, a recall) also waits for the change of the extents.
//
// A copy must not race with another client's write or truncation. A client that shares the file therefore locks the
// stripe for these steps. If it writes through, it first redirects a copy of the old bytes, and then writes as usual.
// That order is needed because the other clients drop their pages when the targets get the write, and must find the
// new bytes from then on.
//
// A file that is not attr.Shared.Bytewise copies whole stripes instead (earlier.go).
//
// Invariants:
//   - Changes and copies go only to the file's own object.
//   - Bytes leave the extents only after the file's own object has them durably.
//   - A stripe that must be copied whole is copied before its first change. The client has at most one copy of each
//     stripe under way, and other changes of that stripe wait for it.
package unshare

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/extent"
	"rfs/client/internal/sealed"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/base/zerocopy"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

const (
	// maxDropped is the maximum number of ranges that one command drops.
	maxDropped = 256
	// maxStripeLocks is how many stripes of a file a client locks at a time. The service stores them in one value.
	maxStripeLocks = 16
)

// Stripes changes the shared stripes of one file.
type Stripes struct {
	d Deps

	locks    semaphore.Weighted // limits the client's locks of stripes to maxStripeLocks
	dropping semaphore.Weighted // held during a command that drops extents; taken after locks, and before Mu

	// Mu guards the fields below.
	durable extent.Ranges            // the bytes that wait for such a command
	copying map[uint32]chan struct{} // the copies of whole stripes; a channel is closed when its copy has ended
}

// Init must be called before any other method.
func (rd *Stripes) Init(d Deps) {
	rd.d, rd.locks, rd.dropping = d, *semaphore.NewWeighted(maxStripeLocks), *semaphore.NewWeighted(1)
}

// A Redirection is a change of one stripe that may have extents.
type Redirection struct {
	stripe  uint32
	changed extent.Ranges
	alone   bool // no other client can use the file before the change has ended
	through bool // other clients may keep pages of the changed bytes
	zeros   bool // the change punches a hole, which should use no space
	// write makes the change in an object. If synced, the caller syncs it at once.
	write func(o *stripeio.Object, synced bool) error
}

// remnants returns extent.Remnants for the stripe's extents.
func (r *Redirection) remnants(l rfs.Layout, all []attr.Extent) extent.Ranges {
	if r.zeros {
		return nil
	}
	return extent.Remnants(l, all, r.changed)
}

// RedirectionOf returns the redirection for a buffer, with changed and write still unset. It returns nil if the buffer
// needs none. Mu is held.
func (rd *Stripes) RedirectionOf(b *cache.Buffer) *Redirection {
	if s := rd.d.Extents; !s.Bytewise() || s.IsOwn(b.Start(), b.Start()+b.End()) {
		return nil
	}
	return &Redirection{stripe: b.Stripe, alone: rd.d.Grants.Alone(), through: b.Awaited() && !rd.d.File.MayBuffer(b)}
}

// WriteBuffer is the write-back of a buffer with a redirection.
func (rd *Stripes) WriteBuffer(ctx context.Context, b *cache.Buffer, r *Redirection, p stripeio.Plan) error {
	var runs []attr.Extent
	for off, end := range b.Ranges {
		runs = append(runs, attr.Extent{Off: off, Len: end - off})
	}
	slices.SortFunc(runs, extent.Compare) // inserting many ranges out of order is slow
	for _, x := range runs {
		r.changed.Add(x.Off, x.End())
	}
	r.write = func(o *stripeio.Object, synced bool) error {
		p.Synced, p.Together = synced, p.Together && !synced // other writers are waiting for the lock
		return o.Write(ctx, &b.Buffer, p)
	}
	return rd.redirect(ctx, r)
}

// Zero makes n bytes from offset in of a stripe read as zeros. The gate is held exclusively, and no buffer is on its
// way.
func (rd *Stripes) Zero(ctx context.Context, stripe uint32, in, n int64) error {
	if err := rd.BeforeChange(ctx, stripe); err != nil {
		return err
	}
	off := int64(stripe)*rd.d.Layout.StripeSize() + in
	r := Redirection{
		stripe: stripe, changed: extent.Ranges{{Off: off, End: off + n}}, through: !rd.d.File.AloneNow(), zeros: true,
	}
	r.write = func(o *stripeio.Object, _ bool) error { return o.Zero(ctx, stripe, in, n) }
	return rd.redirect(ctx, &r) // r.alone is false, because a recall does not wait for a punch
}

// redirect carries out r. This client has no other change of the stripe under way.
func (rd *Stripes) redirect(ctx context.Context, r *Redirection) error {
	for {
		all, err := rd.d.Sealed.ExtentsOf(ctx, r.stripe)
		if err != nil {
			return err
		}
		hidden := slices.ContainsFunc(all, func(x attr.Extent) bool { return r.changed.Overlaps(x.Off, x.End()) })
		if !hidden && len(r.remnants(rd.d.Layout, all)) == 0 {
			return r.write(rd.d.Buffers.Stripes(), false)
		}
		if r.alone {
			err = rd.replace(ctx, r, all)
		} else {
			err = rd.replaceLocked(ctx, r)
		}
		if !errors.Is(err, sealed.ErrMoved) && !errors.Is(err, stripeio.ErrLost) {
			return err
		}
	}
}

// replaceLocked is replace under the stripe's lock.
func (rd *Stripes) replaceLocked(ctx context.Context, r *Redirection) error {
	unlock, err := rd.lockStripes(ctx, r.stripe, r.stripe)
	if err != nil {
		return err
	}
	defer unlock()
	all, err := rd.d.Sealed.ExtentsOf(ctx, r.stripe)
	if err != nil {
		return err
	}
	return rd.replace(ctx, r, all)
}

// replace removes the changed bytes from the stripe's extents. It fails with sealed.ErrMoved if it has not made the
// change, and the caller must retry.
func (rd *Stripes) replace(ctx context.Context, r *Redirection, all []attr.Extent) error {
	dropped, left := extent.Split(all, r.changed)
	remnants := r.remnants(rd.d.Layout, all)
	if len(dropped) == 0 && len(remnants) == 0 {
		return sealed.ErrMoved
	}
	var copied []attr.Extent
	if r.through {
		copied, left = extent.Split(all, extent.Widen(rd.d.Layout, all, r.changed))
	}
	merged, left := extent.Split(left, remnants)
	copied = slices.Concat(copied, merged, extent.Excess(left))
	var result error
	err := rd.d.Buffers.Stripes().Durably(ctx, r.stripe, func(o *stripeio.Object) error {
		switch err := rd.copyExtents(ctx, o, r.stripe, extent.Neighbours(all, copied)); {
		case errors.Is(err, rfs.ErrCorrupt), errors.Is(err, rfs.ErrNoSpace): // the change itself needs no old bytes
		case err != nil:
			return err
		case r.through:
			dropped, result = copied, sealed.ErrMoved
			return nil
		default:
			dropped = append(dropped, copied...)
			slices.SortFunc(dropped, extent.Compare)
		}
		return r.write(o, true)
	})
	if err == nil {
		err = rd.dropExtents(ctx, dropped)
	}
	if err != nil {
		return err
	}
	return result
}

// copyExtents writes the bytes of some extents of a stripe to the file's object.
func (rd *Stripes) copyExtents(ctx context.Context, o *stripeio.Object, stripe uint32, all [][]attr.Extent) error {
	return rd.d.Copier.CopyExtents(ctx, o, stripe, all, func(x attr.Extent, p []byte) error {
		return rd.d.Sealed.EachPiece(ctx, []attr.Extent{x}, x.Off, x.End(), func(ctx context.Context, y attr.Extent) error {
			return rd.d.Sealed.ReadExtent(ctx, new(extent.Reader), y, p[y.Off-x.Off:][:y.Len], zerocopy.Dest{})
		})
	})
}

// dropExtents asks the service to drop extents whose bytes are durable in the file's own object.
func (rd *Stripes) dropExtents(ctx context.Context, all []attr.Extent) error {
	rd.d.Mu.Lock()
	for _, x := range all {
		rd.durable.Add(x.Off, x.End())
	}
	rd.d.Mu.Unlock()
	err := work.Acquire(ctx, &rd.dropping, 1)
	if err == nil {
		defer rd.dropping.Release(1)
	}
	rd.d.Mu.Lock()
	defer rd.d.Mu.Unlock()
	for _, x := range all {
		for err == nil && rd.durable.Overlaps(x.Off, x.End()) {
			err = rd.dropDurable(ctx, rd.durable[rd.durable.Find(x.Off+1):])
		}
		rd.durable.Cut(x.Off, x.End())
	}
	return err
}

// dropDurable sends one command that drops up to maxDropped durable ranges, including the first of next. It is called
// with Mu held, and releases it during the command.
func (rd *Stripes) dropDurable(ctx context.Context, next extent.Ranges) error {
	own := rd.d.Buffers.Stripes()
	if len(next) < maxDropped {
		next = rd.durable[max(len(rd.durable)-maxDropped, 0):]
	}
	next = slices.Clone(next[:min(len(next), maxDropped)])
	op := &metapb.Unshare{Inode: uint64(rd.d.ID), Object: uint64(own.ID), Clock: own.UnreportedClock()}
	op.Stripe, _ = rd.d.Layout.Stripe(next.End() - 1)
	for _, x := range next {
		op.Only = append(op.Only, &metapb.Extent{Offset: x.Off, Length: x.Len()})
	}
	rd.d.Mu.Unlock()
	a, err := rd.d.Meta.UnshareBytes(ctx, op)
	rd.d.Mu.Lock()
	if err != nil {
		return err
	}
	for _, x := range next {
		rd.d.Extents.Cut(a.Shared, x.Off, x.End)
		rd.durable.Cut(x.Off, x.End)
	}
	rd.d.Buffers.Invalidate()
	rd.d.File.Adopt(a)
	return nil
}

// LockEnd locks the stripes from size onwards before a truncation, if other clients might copy their extents. A client
// with the write lease needs no lock, because the caller holds the reporter's turn, which blocks recalls.
func (rd *Stripes) LockEnd(ctx context.Context, size int64) (unlock func(), err error) {
	rd.d.Mu.Lock()
	free := rd.d.Grants.Alone() || !rd.d.Extents.Bytewise() || rd.d.Extents.IsOwn(size, attr.MaxFileSize)
	rd.d.Mu.Unlock()
	if free {
		return func() {}, nil
	}
	first, _ := rd.d.Layout.Stripe(size)
	return rd.lockStripes(ctx, first, math.MaxUint32)
}

// lockStripes keeps other clients from changing the extents of some stripes. It takes a range lock of attr.Appender,
// which conflicts neither with the locks of programs nor with the lock for appends.
func (rd *Stripes) lockStripes(ctx context.Context, first, last uint32) (unlock func(), err error) {
	if err := work.Acquire(ctx, &rd.locks, 1); err != nil {
		return nil, err
	}
	spec := attr.LockSpec{Owner: attr.Appender, Type: attr.WriteLock, Start: uint64(first), End: uint64(last)}
	unlock = func() {
		rd.d.ReleaseLock(rd.d.Detached(ctx), rd.d.Meta, rd.d.ID, spec)
		rd.locks.Release(1)
	}
	// All these locks of a client have the same owner, so the service may report a deadlock where there is none.
	for err = rfs.ErrDeadlock; errors.Is(err, rfs.ErrDeadlock); {
		if err = rd.d.Meta.Lock(ctx, rd.d.ID, spec, true); errors.Is(err, rfs.ErrDeadlock) {
			_ = work.Pause(ctx, 5*time.Millisecond, nil) // if ctx has ended, the next Lock fails too
		}
	}
	if err == nil {
		// This answer includes the changes of the lock's last holder. If that client has died, the service answers
		// only when the targets refuse its writes.
		_, _, err = rd.d.Sealed.AskExtents(ctx, int64(first)*rd.d.Layout.StripeSize())
	}
	if err != nil {
		unlock()
	}
	return unlock, err
}
