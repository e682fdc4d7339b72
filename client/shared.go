package client

import (
	"context"
	"errors"
	"io"
	"slices"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"rfs/client/internal/cache"
	"rfs/client/internal/extent"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/zerocopy"
	"rfs/raftmeta/attr"
)

// A file that was cloned or snapshotted has bytes in sealed objects (attr.Shared):
//
//	locate       finds the extents in a range; it asks the service for those that the client does not know
//	readShared   reads each piece from where it lies, and begins again if an extent has gone meanwhile
//	redirect     writes changed bytes to the file's own object, and takes them out of the extents (redirect.go)
//	CloneRange   gives a file the extents of another; yield lets the service seal a file that this client writes (clone.go)

// shares is where a file's bytes lie. The inode's mu guards it.
type shares struct {
	extent.Map
	copying map[uint32]chan struct{} // by stripe: closed when its copy has ended
	cloning bool                     // the service may have given the file a new object, of which the client has not heard

	durable extent.Ranges // bytes that the own object has durably, and that wait to be dropped from the extents
	// dropping is held during such a command, and a share of locks with each lock of stripes. Both come with the first extent.
	dropping, locks *semaphore.Weighted
}

// errMoved says that the bytes of a read lie elsewhere by now.
var errMoved = errors.New("the file's bytes have moved")

// stripes returns the file's own object. That changes only while the client has nothing unwritten.
func (ino *inode) stripes() *stripeio.Object { return ino.buffers.Stripes() }

// adoptShared takes over a version of the file's extents, unless the client has a later one. mu is held.
func (ino *inode) adoptShared(s attr.Shared) {
	if !ino.shares.Adopt(s) {
		return
	}
	if s.Bytes > 0 && ino.shares.locks == nil {
		ino.shares.dropping, ino.shares.locks = semaphore.NewWeighted(1), semaphore.NewWeighted(maxStripeLocks)
	}
	ino.filled.checked = 0
	ino.buffers.Invalidate()
	if own := ino.stripes(); s.Object != 0 && s.Object != own.ID {
		ino.buffers.SetStripes(own.Successor(s.Object))
	}
}

// locate appends the extents that have bytes from off to end. Each was the file's at some instant since the client last heard of its attributes.
func (ino *inode) locate(ctx context.Context, all []attr.Extent, off, end int64) ([]attr.Extent, error) {
	for from := off; ; from = off {
		ino.mu.Lock()
		all, off = ino.shares.Find(all, off, end)
		ino.mu.Unlock()
		if off >= end {
			return all, nil
		} else if off > from {
			continue
		}
		page, upTo, err := ino.askExtents(ctx, off)
		if err != nil {
			return nil, err
		}
		if i := slices.IndexFunc(page, func(x attr.Extent) bool { return x.Off >= end }); i >= 0 {
			page = page[:i]
		}
		if all, off = append(all, page...), upTo; off >= end {
			return all, nil
		}
	}
}

// askExtents asks the service for the next extents that end after off, and notes them.
func (ino *inode) askExtents(ctx context.Context, off int64) (page []attr.Extent, upTo int64, err error) {
	page, upTo, of, err := ino.fs.meta.Extents(ctx, ino.id, off)
	if err != nil {
		return nil, 0, err
	}
	ino.mu.Lock()
	defer ino.mu.Unlock()
	if attr.IsSnapshot(ino.id) {
		of = ino.shares.Shared
	}
	ino.adoptShared(of)
	ino.shares.Learn(of, off, upTo, page)
	return page, upTo, nil
}

// objectOf returns the stripes that have a piece of the file.
func (ino *inode) objectOf(x attr.Extent) *stripeio.Object {
	if x.Object == 0 {
		return ino.stripes()
	}
	return extent.Object(ino.fs.targets, ino.layout, x)
}

// readShared is readOwn for a file with extents.
func (f *File) readShared(ctx context.Context, p []byte, off int64, pages *stripeio.Pages, to zerocopy.Dest) error {
	ino, end := f.ino, off+int64(len(p))
	if pages != nil { // a writer finds the note of the pages in the file's own object
		if err := f.readOwn(ctx, p, off, pages, zerocopy.Dest{}); err != nil && !errors.Is(err, stripeio.ErrAbsent) {
			return err
		}
	}
	var few [2]attr.Extent
	all, err := ino.locate(ctx, few[:0], off, end)
	if err != nil {
		return err
	}
	return ino.eachPiece(ctx, all, off, end, func(ctx context.Context, x attr.Extent) error {
		part, to := p[x.Off-off:x.End()-off], to
		if len(part) < len(p) { // a loan is of one stripe
			to = zerocopy.Dest{Region: to.Region}
		}
		if x.Object == 0 {
			return f.readOwn(ctx, part, x.Off, pages, to)
		}
		if pages != nil { // as in readStripe
			return ino.readExtent(ctx, &f.sealed, x, part, to)
		}
		return f.readBelowBuffers(ctx, x, part, to)
	})
}

// readBelowBuffers is readStripe for a piece of an extent.
func (f *File) readBelowBuffers(ctx context.Context, x attr.Extent, p []byte, to zerocopy.Dest) error {
	ino := f.ino
	stripe, in := ino.layout.Stripe(x.Off)
	done, err := ino.withBuffers(stripe, in, p, to.Loan, func() error {
		ino.mu.Lock()
		landed := ino.shares.HasOwn(x.Off, x.End()) // a buffer may have, before it could be pinned
		ino.mu.Unlock()
		if landed {
			return errMoved
		}
		return ino.readExtent(ctx, &f.sealed, x, p, to)
	})
	if !done && err == nil {
		return errMoved
	}
	return err
}

// eachPiece calls read for the pieces of the bytes from off to end, several at once. Each lies in one stripe of the
// file, and in one of its object.
func (ino *inode) eachPiece(ctx context.Context, all []attr.Extent, off, end int64, read func(context.Context, attr.Extent) error) error {
	var g *errgroup.Group
	for x := range extent.Pieces(all, off, end) {
		for x.Len > 0 {
			_, in := ino.layout.Stripe(x.At)
			_, inFile := ino.layout.Stripe(x.Off)
			piece := x.Clip(x.Off, x.Off+min(x.Len, ino.layout.StripeSize()-max(in, inFile)))
			if x = x.Clip(piece.End(), end); piece.Len == end-off {
				return read(ctx, piece)
			}
			if g == nil {
				g, ctx = errgroup.WithContext(ctx)
				g.SetLimit(8)
			}
			g.Go(func() error { return read(ctx, piece) })
		}
	}
	if g == nil {
		return nil
	}
	return g.Wait()
}

// readExtent reads a piece of an extent. It fails with errMoved if the file has lost that, and the result could be one of a deleted object.
func (ino *inode) readExtent(ctx context.Context, r *extent.Reader, x attr.Extent, p []byte, to zerocopy.Dest) error {
	to.Loan.Return()
	failed := r.Read(ctx, ino.fs.targets, ino.layout, x, p, to)
	if failed == nil && !ino.resultLooksCut(p, x.At, to.Loan, nil) {
		return nil
	}
	ino.mu.Lock()
	known := ino.cached() && ino.writers == 0 && !attr.IsSnapshot(ino.id) // a writer's own command may be under way
	ino.mu.Unlock()
	if !known || !ino.fs.leaseHolds() {
		if _, err := ino.refresh(ctx); err != nil {
			return err
		}
	}
	now, err := ino.locate(ctx, nil, x.Off, x.End())
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(now, func(y attr.Extent) bool { return y.Clip(x.Off, x.End()) == x }) {
		return errMoved
	}
	return failed
}

// readAheadShared fetches the extents that a handle will read next.
func (f *File) readAheadShared(ctx context.Context, fc cache.Forecast) {
	ino, fs := f.ino, f.ino.fs
	var few [4]attr.Extent
	if all, err := ino.locate(ctx, few[:0], fc.Want.Off, fc.Want.End); err == nil { // else the read fails by itself
		f.sealed.Ahead(fs.cache, fs.targets, ino.layout, all, fc)
	}
}

// search returns the first offset from off to end that look finds in the pieces of the file, or end. look gets the range of a piece in its object, and returns
// an offset there, or the end of the range, or io.EOF. It passes over extents without holes, unless their first byte is wanted.
func (ino *inode) search(ctx context.Context, off, end int64, wantsData bool, look func(o *stripeio.Object, off, end int64) (int64, error)) (int64, error) {
	own := ino.stripes()
	all, err := ino.locate(ctx, nil, off, end)
	if err != nil {
		return 0, err
	}
	found := end
	for x := range extent.Pieces(all, off, end) {
		at := x.At + x.Len
		if !x.Whole {
			if at, err = look(ino.objectOf(x), x.At, at); err != nil && !errors.Is(err, io.EOF) {
				return 0, err
			}
		} else if wantsData {
			at = x.At
		}
		if !errors.Is(err, io.EOF) && at < x.At+x.Len {
			found = x.Off + at - x.At
			break
		}
		err = nil
	}
	if ino.stripes() != own {
		return ino.search(ctx, off, end, wantsData, look)
	}
	return found, nil
}
