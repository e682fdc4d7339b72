package fsck

import (
	"context"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
)

// A stripe that no target has appears in no list. But a file's attributes say up to where it has no holes
// (attr.Filled). So the check counts the stripes that it sees there, and asks for each one if some are missing.
// Many extents may refer to one object, so of these objects it keeps a bit for each stripe.

// filledStripes returns how many leading stripes of a file's own object the targets must have.
func filledStripes(a *attr.Attr) uint32 {
	end := a.Filled.Sure()
	if a.Type() != attr.TypeFile || end <= 0 || a.Layout.K == 0 || a.Place.Pack != 0 || a.Shared.Bytes != 0 || len(a.Trims) > 0 {
		return 0
	}
	return uint32((end-1)/a.Layout.StripeSize() + 1)
}

// see notes that a target has a stripe of the file.
func (n *inode) see(stripe uint32) {
	if n.set(isSeen); stripe < n.filled {
		atomic.AddUint32(&n.seen, 1)
	}
}

// findVanished reports the stripes of a file that no target has.
func (c *checker) findVanished(ctx context.Context, x *inode) {
	a, err := c.cfg.Meta.GetattrLazy(ctx, x.id)
	f := &Finding{Kind: Lost, Inode: x.id}
	for i := uint32(0); err == nil && i < min(x.filled, filledStripes(&a)) && f.Stripes < int(x.filled-x.seen); i++ {
		// The answer counts only if the file is the same before and after it: a writer may truncate and fill it again.
		for try := 0; try < maxChanges && i < filledStripes(&a) && c.hasVanished(ctx, a.Layout, a.Object(), i); try++ {
			before := a.Change
			if a, err = c.cfg.Meta.GetattrLazy(ctx, x.id); err == nil && a.Change == before {
				f.addStripe(int64(i) * a.Layout.StripeSize())
				break
			}
		}
	}
	if f.Stripes > 0 && err == nil {
		c.report.add(f)
	}
}

// maxChanges is how often findVanished asks for a stripe of a file that changes all the time.
const maxChanges = 8

// unchanged returns the attributes of a file, and whether it is as the check has read it.
func (c *checker) unchanged(ctx context.Context, x *inode) (attr.Attr, bool) {
	a, err := c.cfg.Meta.GetattrLazy(ctx, x.id)
	return a, err == nil && a.Change == x.change && filledStripes(&a) == x.filled
}

func (f *Finding) addStripe(off int64) {
	if f.Stripes++; f.Stripes == 1 {
		f.Offset = off
	}
}

// A stripeSet has a word for each 64 stripes of an object. Only add may be called concurrently.
type stripeSet struct {
	mu    sync.Mutex
	words map[stripe.Stripe]uint64
}

func (s *stripeSet) add(object rfs.InodeID, number uint32) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.words == nil {
		s.words = map[stripe.Stripe]uint64{}
	}
	s.words[stripe.Stripe{Inode: object, Stripe: number / 64}] |= 1 << (number % 64)
}

// missing yields the stripes of an extent without holes that are not in the set, with their offsets in the file.
func (s *stripeSet) missing(l rfs.Layout, x attr.Extent) iter.Seq2[uint32, int64] {
	return func(yield func(uint32, int64) bool) {
		for n, part := range x.Stripes(l) {
			word := s.words[stripe.Stripe{Inode: x.Object, Stripe: n / 64}]
			if !x.Whole || word>>(n%64)&1 == 0 && !yield(n, part.Off) {
				return
			}
		}
	}
}

// findVanishedShared is findVanished for the bytes that a clone or the file of a snapshot has in an object.
func (c *checker) findVanishedShared(ctx context.Context, l rfs.Layout, r *reference) {
	if r.isOwner() || r.File == 0 {
		return
	}
	from := r.End()
	for _, from = range c.names.listed.missing(l, r.Extent) {
		break
	}
	for from < r.End() { // only the service knows where the file of a snapshot has holes
		all, upTo, _, err := c.cfg.Meta.Extents(ctx, r.File, from)
		if err != nil || upTo <= from {
			return
		}
		for _, x := range slices.DeleteFunc(all, func(x attr.Extent) bool { return x.Object != r.Object }) {
			for n, off := range c.names.listed.missing(l, x.Clip(from, r.End())) {
				if c.hasVanished(ctx, x.Layout(l), x.Object, n) && c.isUnchanged(ctx, r) {
					c.report.add(&Finding{Kind: Lost, Inode: r.File, Offset: off, Stripes: 1})
				}
			}
		}
		from = upTo
	}
}

// mixesObjects reports whether a file has extents, and may have bytes between them that its own object must have.
func mixesObjects(a *attr.Attr) bool {
	return a.Shared.Bytes != 0 && a.Shared.Bytes < a.Size && a.Filled.Sure() > 0 && len(a.Trims) == 0
}

// ownBytes returns the part of a file that its own object must have, unless an extent covers it.
func ownBytes(a *attr.Attr) attr.Extent {
	return attr.Extent{Len: a.Filled.Sure(), Object: a.Object(), Start: a.Layout.Start, Whole: true}
}

// findVanishedBetween is findVanished for the bytes between the extents of a live file.
func (c *checker) findVanishedBetween(ctx context.Context, x *inode) {
	a, ok := c.unchanged(ctx, x)
	if c.report.has(foundKey{kind: NoData, inode: x.id, object: a.Object()}) {
		return // findEmptyObjects has reported the whole object
	}
	f, last := &Finding{Kind: Lost, Inode: x.id}, int64(-1)
	ok = ok && c.allParts(ctx, &a, ownBytes(&a), func(part attr.Extent) bool {
		part.Whole = part.Whole && part.Object == a.Object()
		for n, off := range c.names.listed.missing(a.Layout, part) {
			if int64(n) != last && c.hasVanished(ctx, a.Layout, part.Object, n) {
				f.addStripe(off)
			}
			last = int64(n)
		}
		return true
	})
	if !ok || f.Stripes == 0 {
		return
	}
	if _, ok := c.unchanged(ctx, x); ok {
		c.report.add(f)
	}
}

// allParts reports whether ok is true for the extents of a file, and for the parts of own between them.
func (c *checker) allParts(ctx context.Context, a *attr.Attr, own attr.Extent, ok func(attr.Extent) bool) bool {
	for from := int64(0); from < a.Size; {
		all, upTo, _, err := c.cfg.Meta.Extents(ctx, a.Inode, from)
		if err != nil {
			return false
		}
		for _, x := range append(all, attr.Extent{Off: upTo}) {
			if !ok(own.Clip(from, x.Off)) || !ok(x) {
				return false
			}
			from = x.End()
		}
	}
	return true
}

// hasVanished reports whether all members of a stripe's slot say that they have no version of it.
func (c *checker) hasVanished(ctx context.Context, l rfs.Layout, object rfs.InodeID, number uint32) bool {
	for began := time.Now(); ctx.Err() == nil; {
		m := c.newest()
		pool, sl, err := m.Slot(l, number)
		if err != nil || c.isGivenUp(slotRef{pool.ID, sl.ID}) {
			return false
		}
		h, err := server.AskStripe(ctx, c.ask(m, answerTime), m, pool, sl, stripe.Stripe{Inode: object, Stripe: number})
		if !c.tryAgain(ctx, slotRef{pool.ID, sl.ID}, began, err) {
			return err == nil && h.View.Absent.IsEmpty() && len(slices.Concat(h.Held...)) == 0
		}
	}
	return false
}
