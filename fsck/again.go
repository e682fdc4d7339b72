package fsck

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A suspect is a stripe that looked wrong when its slot was listed.
type suspect struct {
	stripe.Stripe
	ref slotRef
	at  time.Time

	orphan  bool      // nothing refers to its object
	emptied bool      // a shard may have lost its bytes
	gone    []part    // versions that members lack
	stuck   stripe.ID // a version with too few surviving shards
	end     int64     // the file offset at which the stripe's bytes end, if that exceeds the file's size

	repairs int // how many repairs were tried
}

// maxRepairs is how many times the check tries to repair a stripe. An attempt can fail because the slot changes.
const maxRepairs = 3

// lookAgain checks a suspect a second time, after Config.Settle has passed. It asks the members and the metadata
// service again, and reports and repairs what is still wrong.
func (c *checker) lookAgain(ctx context.Context, s *suspect) {
	pause.For(ctx, time.Until(s.at.Add(c.cfg.Settle)))
	for began := time.Now(); ctx.Err() == nil && !c.isGivenUp(s.ref); {
		if !c.tryAgain(ctx, s.ref, began, c.judge(ctx, s)) {
			return
		}
	}
}

func (c *checker) judge(ctx context.Context, s *suspect) error {
	m := c.newest()
	pool, sl := s.ref.find(m)
	a, owned, used, err := c.askUsers(ctx, s.Inode, s.bytes(pool))
	if used == s.orphan || err != nil { // the file has changed since the first check, or its state is unknown
		return err
	}
	h, err := server.AskStripe(ctx, c.ask(m, answerTime), m, pool, sl, s.Stripe)
	if err != nil {
		return err
	}
	if s.orphan {
		c.judgeOrphan(s, h)
		return nil
	}
	if err := c.judgeEmptied(ctx, s, m, h); err != nil {
		return err
	}
	if err := c.judgeParts(ctx, s, m, h); err != nil {
		return err
	}
	for i, vs := range h.Held { // a target that missed a truncation may still hold the truncated versions
		h.Held[i] = slices.DeleteFunc(vs, func(v stripe.Version) bool { return v.Tag.Less(h.Trimmed) })
	}
	if s.end == 0 || !owned || a.Writers || len(a.Trims) > 0 || endOf(pool, s.Stripe, h) <= a.Size {
		return nil
	}
	end, err := c.lastByte(ctx, s, m, h, a.Size)
	if err == nil && end > a.Size {
		c.report.add(&Finding{Kind: WrongSize, Inode: a.Inode, Offset: a.Size, Have: a.Size, Want: end, Stripes: 1})
	}
	return err
}

// bytes returns the byte range that the stripe covers in its object.
func (s *suspect) bytes(pool *placement.Pool) attr.Range {
	size := pool.Layout(0).StripeSize()
	return attr.Range{From: int64(s.Stripe.Stripe) * size, To: (int64(s.Stripe.Stripe) + 1) * size}
}

// askOwner returns the attributes of the file that owns the object, and whether such a file still exists.
func (c *checker) askOwner(ctx context.Context, object rfs.InodeID) (attr.Attr, bool, error) {
	id := object
	if x := c.names.ownerOf(object); x != nil {
		id = x.id
	}
	a, err := c.cfg.Meta.GetattrLazy(ctx, id)
	if errors.Is(err, rfs.ErrStale) {
		return a, false, nil
	}
	return a, err == nil && a.Object() == object, err
}

// found records damage to a byte range of an object. It adds one finding for each file that uses the range.
func (c *checker) found(f Finding, object rfs.InodeID, in attr.Range) {
	add := func(file rfs.InodeID, off int64) {
		g := f
		g.Inode, g.Offset, g.Targets = file, off, slices.Clone(f.Targets)
		c.report.add(&g)
	}
	named := map[rfs.InodeID]bool{} // a stripe counts once for a file with several extents in it
	if x := c.names.ownerOf(object); x != nil {
		add(x.id, in.From)
	}
	for x := range c.names.filesOf(object) {
		add(x.id, 0)
	}
	for r := range c.names.sharersOf(object, in) {
		if !named[r.File] {
			named[r.File] = true
			add(r.File, r.Off+max(in.From-r.At, 0))
		}
	}
}

func (c *checker) judgeOrphan(s *suspect, h *server.Holding) {
	f := &Finding{Kind: Orphan, Inode: s.Inode, slots: []slotRef{s.ref}}
	for i, vs := range h.Held {
		if len(vs) > 0 && h.View.Members[i].Readable {
			f.Targets = append(f.Targets, h.Targets[i])
		}
	}
	if len(f.Targets) > 0 {
		c.report.add(f)
	}
}

// judgeParts reports the versions that were missing on members at the first check, and still are. To repair them, it
// asks the slot's leader to settle the stripe, as readers do.
func (c *checker) judgeParts(ctx context.Context, s *suspect, m *placement.Map, h *server.Holding) error {
	pool, _ := s.ref.find(m)
	gone, stuck := damageOf(h)
	if stuck != (stripe.ID{}) && stuck == s.stuck {
		f := Finding{Kind: Lost, Stripes: 1}
		for i, vs := range h.Held {
			if h.View.Members[i].Readable && !slices.ContainsFunc(vs, func(v stripe.Version) bool { return v.ID == stuck }) {
				f.Targets = append(f.Targets, h.Targets[i])
			}
		}
		c.found(f, s.Inode, s.bytes(pool))
		return nil
	}
	gone = slices.DeleteFunc(gone, func(p part) bool { return !slices.Contains(s.gone, p) })
	if len(gone) == 0 {
		return nil
	}
	f := Finding{Kind: Degraded, Stripes: 1}
	for _, p := range gone {
		if !slices.Contains(f.Targets, p.target) {
			f.Targets = append(f.Targets, p.target)
		}
	}
	if c.cfg.Repair {
		err := c.settle(ctx, s, m, gone)
		if s.repairs++; err != nil && s.repairs < maxRepairs {
			return err
		}
		if f.Repaired = err == nil; err != nil {
			f.Problem = err.Error()
		}
	}
	c.found(f, s.Inode, s.bytes(pool))
	return nil
}

// settle asks the slot's leader to rebuild the missing parts, and verifies that they are back.
func (c *checker) settle(ctx context.Context, s *suspect, m *placement.Map, gone []part) error {
	pool, sl := s.ref.find(m)
	lead := m.Leader(pool, sl)
	if lead < 0 {
		return fmt.Errorf("slot %d of pool %d has no leader: %w", sl.ID, pool.ID, rfs.ErrUnavailable)
	}
	q := wire.TagRequest{Common: wire.Common{
		Target: sl.Members[lead], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch, Flags: wire.FlagSync,
		Key: rfs.ShardKey{Inode: s.Inode, Stripe: s.Stripe.Stripe, Shard: uint8(lead)},
	}}
	if _, _, err := c.ask(m, repairTime)(ctx, q.Target, wire.OpResolve, wire.AppendTagRequest(nil, &q), nil); err != nil {
		return err
	}
	h, err := server.AskStripe(ctx, c.ask(m, answerTime), m, pool, sl, s.Stripe)
	if err != nil {
		return err
	}
	if left, _ := damageOf(h); slices.ContainsFunc(left, func(p part) bool { return slices.Contains(gone, p) }) {
		return fmt.Errorf("stripe %v/%d lacks shards after its repair: %w", s.Inode, s.Stripe.Stripe, rfs.ErrUnavailable)
	}
	return nil
}

// lastByte returns the file offset just after the stripe's last nonzero byte. It stops searching at size, so a result
// <= size means only that there is no data beyond size. Zeros are ignored because a truncation may leave some beyond
// the end of a file.
func (c *checker) lastByte(ctx context.Context, s *suspect, m *placement.Map, h *server.Holding, size int64) (end int64, err error) {
	pool, sl := s.ref.find(m)
	l := pool.Layout(0)
	start := int64(s.Stripe.Stripe) * l.StripeSize()
	for i, x := range h.View.Members {
		if x.Pos >= l.K || !x.Readable {
			continue
		}
		for at := shardEnd(h.Held[i], x.Pos); at > l.ShardLen(x.Pos, min(size-start, l.StripeSize())); {
			from := (at - 1) / answerBytes * answerBytes
			q := wire.Read{Off: from, N: at - from, Common: wire.Common{
				Target: h.Targets[i], Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch,
				Key: rfs.ShardKey{Inode: s.Inode, Stripe: s.Stripe.Stripe, Shard: x.Pos},
			}}
			_, b, err := c.ask(m, answerTime)(ctx, q.Target, wire.OpRead, wire.AppendRead(nil, &q), nil)
			if err != nil {
				return 0, err
			}
			if b = bytes.TrimRight(b, "\x00"); len(b) > 0 {
				end = max(end, start+l.StripeOffset(x.Pos, from+uint32(len(b))-1)+1)
				break
			}
			at = from
		}
	}
	return end, nil
}

// findEmpty reports the files in the inode range that should have data, but have none on any target. It does nothing
// if a target could not be checked. It also skips files that have changed since the metadata was read, because their
// data may have arrived after their size.
func (c *checker) findEmpty(ctx context.Context, part rfs.InodeRange) {
	defer clear(c.names.listed.words)
	if len(c.unchecked) > 0 {
		return
	}
	if part.End == math.MaxUint64 {
		c.findEmptyPacks(ctx)
	}
	c.findEmptyObjects(ctx, part)
	all := c.names.inodes.all[c.names.below(part.First):c.names.below(part.End)]
	for i := range all {
		x := &all[i]
		if x.has(isSeen) && x.seen < x.filled {
			c.findVanished(ctx, x)
		} else if x.has(isMixed) && x.has(isSeen|isMoved) {
			c.findVanishedBetween(ctx, x)
		}
		if x.typ() != attr.TypeFile || !x.has(isWritten) || x.has(isSeen) || x.size <= x.holes || x.has(isCut|isMoved) {
			continue
		}
		a, err := c.cfg.Meta.GetattrLazy(ctx, x.id)
		if ctx.Err() != nil {
			return
		}
		if err == nil && a.Change == x.change && !a.Writers {
			c.report.add(&Finding{Kind: NoData, Inode: x.id, Have: x.size - x.holes})
		} else if x.filled > 0 {
			c.findVanished(ctx, x)
		}
	}
}
