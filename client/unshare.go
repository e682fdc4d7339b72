package client

import (
	"context"
	"errors"
	"fmt"

	"rfs/client/internal/extent"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/pause"
	"rfs/internal/base/zerocopy"
	"rfs/raftmeta/attr"
)

// Writers copy whole stripes of a file that is not attr.Shared.Bytewise, as those of earlier releases expect.

// unshare precedes each change of a stripe. If extents have bytes there, it copies the stripe to the file's own object, makes the copy durable, and has
// the service drop the extents. io is held.
func (ino *inode) unshare(ctx context.Context, stripe uint32) error {
	size := ino.layout.StripeSize()
	off := int64(stripe) * size
	ino.mu.Lock()
	defer ino.mu.Unlock()
	for s := &ino.shares; !s.Bytewise() && !s.IsOwn(off, off+size); {
		if other := s.copying[stripe]; other != nil {
			if err := pause.Unlocked(ctx, &ino.mu, other); err != nil {
				return err
			}
			continue
		}
		if s.copying == nil {
			s.copying = map[uint32]chan struct{}{}
		}
		done := make(chan struct{})
		s.copying[stripe] = done
		ino.mu.Unlock()
		err := ino.copyStripe(ctx, stripe, off, off+size)
		ino.mu.Lock()
		delete(s.copying, stripe)
		if close(done); err != nil && !errors.Is(err, errMoved) {
			return fmt.Errorf("copy stripe %d of %v, which it shares: %w", stripe, ino.id, err)
		}
	}
	return nil
}

// copyStripe is one try of unshare. It fails with errMoved if another client has been faster.
func (ino *inode) copyStripe(ctx context.Context, stripe uint32, off, end int64) error {
	fs, own := ino.fs, ino.stripes()
	ctx, done := fs.work.Call(ctx)
	defer done()
	var all []attr.Extent
	find := func() (err error) {
		if all, err = ino.locate(ctx, nil, off, end); err == nil && len(all) == 0 {
			ino.mu.Lock()
			defer ino.mu.Unlock()
			ino.shares.Cut(ino.shares.Shared, off, end) // also if the answer was of an older version
			return errMoved
		}
		return err
	}
	still := func() error {
		if _, err := ino.refresh(ctx); err != nil {
			return err
		}
		return find()
	}
	if err := find(); err != nil {
		return err
	}
	n := min(all[len(all)-1].End(), end) - off
	if err := fs.copier.Copy(ctx, own, stripe, n, func(p []byte) (int, error) { return ino.readToCopy(ctx, all, p, off, still) }, still); err != nil {
		return err
	}
	a, err := fs.meta.Unshare(ctx, ino.id, own.ID, stripe)
	if err != nil {
		return err
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.shares.Cut(a.Shared, off, end)
	ino.buffers.Invalidate()
	ino.adopt(&a)
	return nil
}

// readToCopy reads the extents of a stripe that begins at off, and returns how many bytes the targets must store. A hole stays one.
func (ino *inode) readToCopy(ctx context.Context, all []attr.Extent, p []byte, off int64, still func() error) (int, error) {
	err := ino.fs.untilPresent(ctx, func() error {
		return ino.eachPiece(ctx, all, off, off+int64(len(p)), func(ctx context.Context, x attr.Extent) error {
			if x.Object == 0 {
				return nil
			}
			return ino.readExtent(ctx, new(extent.Reader), x, p[x.Off-off:x.End()-off], zerocopy.Dest{})
		})
	})
	ino.mu.Lock()
	filled := ino.filled.End
	ino.mu.Unlock()
	switch {
	case errors.Is(err, stripeio.ErrAbsent) && off+int64(len(p)) <= filled:
		return ino.readToLoss(ctx, all, p, off, still)
	case off >= filled && lastOf(p, 0) == 0:
		return 0, err
	}
	return len(p), err
}

// readToLoss is readToCopy for a stripe whose bytes are lost from some offset on, within the part of the file that has no holes. The copy ends there. So
// the file's own object lacks what the sealed one lacks, and the file can be written again as if it had never shared the stripe.
func (ino *inode) readToLoss(ctx context.Context, all []attr.Extent, p []byte, off int64, still func() error) (int, error) {
	end := off + int64(len(p))
	lost := end
	for _, x := range all {
		x = x.Clip(off, end)
		if (x.At-x.Off)%ino.layout.StripeSize() != 0 { // other shards would lack the bytes
			return 0, stripeio.ErrAbsent
		}
		gap, err := ino.objectOf(x).FirstGap(ctx, x.At, x.At+x.Len)
		if err != nil {
			return 0, err
		}
		if gap < x.At+x.Len {
			lost = min(lost, x.Off+gap-x.At)
		}
		x.Whole = false
		if err := new(extent.Reader).Read(ctx, ino.fs.targets, ino.layout, x, p[x.Off-off:x.End()-off], zerocopy.Dest{}); err != nil {
			return 0, err
		}
	}
	if err := still(); err != nil { // an object that has gone meanwhile lacks all
		return 0, err
	}
	if lost == end || lastOf(p, off) > lost {
		return 0, stripeio.ErrAbsent
	}
	return int(lost - off), nil
}

// unshareEnd precedes a truncation. All clients must copy the same bytes of a stripe, so that no truncation may take only some of its extents.
func (ino *inode) unshareEnd(ctx context.Context, size int64) error {
	stripe, in := ino.layout.Stripe(size)
	ino.mu.Lock()
	bytewise := ino.shares.Bytewise()
	ino.mu.Unlock()
	if in == 0 || bytewise {
		return nil
	}
	all, err := ino.locate(ctx, nil, size, size-in+ino.layout.StripeSize())
	if len(all) == 0 {
		return err
	}
	return ino.unshare(ctx, stripe)
}
