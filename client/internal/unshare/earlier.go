package unshare

import (
	"context"
	"errors"
	"fmt"

	"rfs/client/internal/extent"
	"rfs/client/internal/filestate"
	"rfs/client/internal/sealed"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/pause"
	"rfs/internal/base/zerocopy"
	"rfs/raftmeta/attr"
)

// This file has what only older files need: those that are not attr.Shared.Bytewise. The client copies a whole stripe
// of them out of the sealed objects before its first change, because clients of earlier releases expect that.

// BeforeChange is called before each change of a stripe. If extents have bytes there, it copies the stripe to the
// file's own object, makes the copy durable, and has the service drop the extents. The gate is held.
func (rd *Stripes) BeforeChange(ctx context.Context, stripe uint32) error {
	size := rd.d.Layout.StripeSize()
	off := int64(stripe) * size
	rd.d.Mu.Lock()
	defer rd.d.Mu.Unlock()
	for s := rd.d.Extents; !s.Bytewise() && !s.IsOwn(off, off+size); {
		if other := rd.copying[stripe]; other != nil {
			if err := pause.Unlocked(ctx, rd.d.Mu, other); err != nil {
				return err
			}
			continue
		}
		if rd.copying == nil {
			rd.copying = map[uint32]chan struct{}{}
		}
		done := make(chan struct{})
		rd.copying[stripe] = done
		rd.d.Mu.Unlock()
		err := rd.copyStripe(ctx, stripe, off, off+size)
		rd.d.Mu.Lock()
		delete(rd.copying, stripe)
		if close(done); err != nil && !errors.Is(err, sealed.ErrMoved) {
			return fmt.Errorf("copy stripe %d of %v, which it shares: %w", stripe, rd.d.ID, err)
		}
	}
	return nil
}

// copyStripe is one try of BeforeChange. It fails with sealed.ErrMoved if another client has been faster.
func (rd *Stripes) copyStripe(ctx context.Context, stripe uint32, off, end int64) error {
	own := rd.d.Buffers.Stripes()
	ctx, done := rd.d.Work.Call(ctx)
	defer done()
	var all []attr.Extent
	find := func() (err error) {
		if all, err = rd.d.Sealed.Locate(ctx, nil, off, end); err == nil && len(all) == 0 {
			rd.d.Mu.Lock()
			defer rd.d.Mu.Unlock()
			rd.d.Extents.Cut(rd.d.Extents.Shared, off, end) // even if the answer described an older version
			return sealed.ErrMoved
		}
		return err
	}
	still := func() error {
		if _, err := rd.d.Attrs.Refresh(ctx); err != nil {
			return err
		}
		return find()
	}
	if err := find(); err != nil {
		return err
	}
	n := min(all[len(all)-1].End(), end) - off
	read := func(p []byte) (int, error) { return rd.readToCopy(ctx, all, p, off, still) }
	if err := rd.d.Copier.Copy(ctx, own, stripe, n, read, still); err != nil {
		return err
	}
	a, err := rd.d.Meta.Unshare(ctx, rd.d.ID, own.ID, stripe)
	if err != nil {
		return err
	}
	rd.d.Mu.Lock()
	defer rd.d.Mu.Unlock()
	rd.d.Extents.Cut(a.Shared, off, end)
	rd.d.Buffers.Invalidate()
	rd.d.File.Adopt(a)
	return nil
}

// readToCopy reads the extents of the stripe that begins at off, and returns how many bytes the targets must store. It
// returns 0 for a hole, so that the copy of a hole uses no space.
func (rd *Stripes) readToCopy(ctx context.Context, all []attr.Extent, p []byte, off int64, still func() error) (
	int, error,
) {
	err := rd.d.Damage.UntilPresent(ctx, func() error {
		return rd.d.Sealed.EachPiece(ctx, all, off, off+int64(len(p)), func(ctx context.Context, x attr.Extent) error {
			if x.Object == 0 {
				return nil
			}
			return rd.d.Sealed.ReadExtent(ctx, new(extent.Reader), x, p[x.Off-off:x.End()-off], zerocopy.Dest{})
		})
	})
	filled := rd.d.File.Status().FilledEnd
	switch {
	case errors.Is(err, stripeio.ErrAbsent) && off+int64(len(p)) <= filled:
		return rd.readToLoss(ctx, all, p, off, still)
	case off >= filled && filestate.NonZeroEnd(p, 0) == 0:
		return 0, err
	}
	return len(p), err
}

// readToLoss is readToCopy for a stripe that has lost its bytes from some offset on, in the part of the file without
// holes. The copy ends at that offset. The file's own object then lacks the same bytes as the sealed one, and the file
// can be rewritten as if it had never shared the stripe.
func (rd *Stripes) readToLoss(ctx context.Context, all []attr.Extent, p []byte, off int64, still func() error) (
	int, error,
) {
	end := off + int64(len(p))
	lost := end
	for _, x := range all {
		x = x.Clip(off, end)
		// In the copy, the missing bytes would fall into different shards.
		if (x.At-x.Off)%rd.d.Layout.StripeSize() != 0 {
			return 0, stripeio.ErrAbsent
		}
		gap, err := rd.d.Sealed.ObjectOf(x).FirstGap(ctx, x.At, x.At+x.Len)
		if err != nil {
			return 0, err
		}
		if gap < x.At+x.Len {
			lost = min(lost, x.Off+gap-x.At)
		}
		x.Whole = false
		err = new(extent.Reader).Read(ctx, rd.d.Targets, rd.d.Layout, x, p[x.Off-off:x.End()-off], zerocopy.Dest{})
		if err != nil {
			return 0, err
		}
	}
	if err := still(); err != nil { // an object that was deleted meanwhile also looks like a loss
		return 0, err
	}
	if lost == end || filestate.NonZeroEnd(p, off) > lost {
		return 0, stripeio.ErrAbsent
	}
	return int(lost - off), nil
}

// BeforeTruncation copies the stripe in which a truncation to size ends. All clients must copy the same bytes of a
// stripe, so a truncation must not remove only a part of its extents.
func (rd *Stripes) BeforeTruncation(ctx context.Context, size int64) error {
	stripe, in := rd.d.Layout.Stripe(size)
	if in == 0 || rd.d.File.Status().Shared.Bytewise() {
		return nil
	}
	all, err := rd.d.Sealed.Locate(ctx, nil, size, size-in+rd.d.Layout.StripeSize())
	if len(all) == 0 {
		return err
	}
	return rd.BeforeChange(ctx, stripe)
}
