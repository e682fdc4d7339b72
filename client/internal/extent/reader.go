package extent

import (
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripeio"
	"rfs/internal/base/zerocopy"
	"rfs/raftmeta/attr"
)

// maxAhead is how many extents a handle reads ahead.
const maxAhead = 64

// A Reader reads the extents of one handle. Its methods may be called from any goroutine that holds no file's lock.
//
// Sealed bytes never change, so they need no lease. But an object is deleted with its last reference, and then reads
// as zeros or as absent. After such a result the caller checks that the file still has the extent.
type Reader struct {
	Account rfs.InodeID // the account to which traffic is charged; set before the first call

	mu      sync.Mutex
	streams []*stream // one for each extent that is being read ahead
}

// A stream is the read-ahead in one extent.
type stream struct {
	attr.Extent
	stripes *stripeio.Object
	ahead   cache.Stream
}

// Object returns the object in which an extent lies. l is the layout of the file.
func Object(ts *stripeio.Targets, l rfs.Layout, x attr.Extent) *stripeio.Object {
	return ts.Object(x.Object, x.Layout(l))
}

// Ahead starts fetching the bytes of a forecast from the given extents. It drops read-ahead that is no longer useful.
func (r *Reader) Ahead(c *cache.Cache, ts *stripeio.Targets, l rfs.Layout, all []attr.Extent, fc cache.Forecast) {
	all = all[:min(len(all), maxAhead)]
	r.mu.Lock()
	defer r.mu.Unlock()
	near := l.StripeSize() / 2 // reads arrive out of order
	r.streams = slices.DeleteFunc(r.streams, func(s *stream) bool {
		stays := s.End() > fc.Want.Off-near && s.End() <= fc.Want.Off ||
			s.Off >= fc.Want.End && s.Off < fc.Want.End+near || slices.Contains(all, s.Extent)
		if !stays {
			s.ahead.Drop()
		}
		return !stays
	})
	for _, x := range all {
		i := slices.IndexFunc(r.streams, func(s *stream) bool { return s.Extent == x })
		if i < 0 {
			s := &stream{Extent: x, stripes: Object(ts, l, x).For(r.Account)}
			// Nobody writes to a sealed object, so its cache needs no owner.
			s.ahead.InitFor(c.NewFile(s.stripes, nil, new(sync.Mutex)), fc)
			i, r.streams = len(r.streams), append(r.streams, s)
		}
		r.streams[i].ahead.Cover(fc.Within(cache.Span{Off: x.Off, End: x.End()}, x.At))
	}
}

// Drop frees all that was read ahead.
func (r *Reader) Drop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.streams {
		s.ahead.Drop()
	}
	r.streams = nil
}

// find returns the stream whose extent contains x, or nil.
func (r *Reader) find(x attr.Extent) *stream {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, s := range r.streams {
		if s.Clip(x.Off, x.End()) == x {
			return s
		}
	}
	return nil
}

// Read reads the piece x of an extent into p, which has the same length. x must lie in one stripe of its object.
func (r *Reader) Read(ctx context.Context, ts *stripeio.Targets, l rfs.Layout, x attr.Extent, p []byte, to zerocopy.Dest) error {
	stripe, in := l.Stripe(x.At)
	var must stripeio.Expected
	if x.Whole {
		must = stripeio.Expected{Unsure: attr.MaxFileSize, End: attr.MaxFileSize}
	}
	s := r.find(x)
	if s == nil {
		return Object(ts, l, x).For(r.Account).ReadZeroCopy(ctx, stripe, in, p, must, to)
	}
	if hit, err := s.ahead.Read(ctx, stripe, in, p, to.Loan, func() (stripeio.Expected, bool) { return must, true }); hit || err != nil {
		return err
	}
	return s.stripes.ReadZeroCopy(ctx, stripe, in, p, must, to)
}
