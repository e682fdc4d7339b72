package keeper

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/crc"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/damaged"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// probeAfter is how long living writers get to send lost bytes again, before their files are probed.
	probeAfter = 10 * time.Second
	// reviewEvery is how often the leader asks for the findings of the scrubs, and checks the marks again.
	reviewEvery = time.Minute
	// censusRest is the pause after a census, as a multiple of the time for which it has read the inodes.
	censusRest = 20
)

// An inspector counts the damaged files for the alarm (state/internal/damage/damage.go). It marks those that a power
// cut or bad disks have left unreadable, and ends the marks of those that can be read again.
type inspector struct {
	*term
	reviewed time.Time
	unprobed time.Time                // since when files wait for a probe
	bad      map[rfs.InodeID][]uint32 // the stripes beyond repair whose files have been marked
	spread   map[markedRange]bool     // the marks whose sharers have been examined; false: that has failed
}

func (t *term) census() damaged.State { return t.State.Census().(damaged.State) }

// Census returns the counts of damaged files, or nil if there has been no loss.
func Census(st *state.Machine) *metapb.Census {
	c, _, _ := st.Census().(damaged.State).Stored()
	return c
}

func (c *inspector) pass() rest {
	stored, due, unprobed := c.census().Stored()
	if !unprobed || c.unprobed.IsZero() {
		c.unprobed = time.Now()
	}
	probes, reviews := time.Since(c.unprobed) >= probeAfter, time.Since(c.reviewed) >= reviewEvery
	var bad map[rfs.InodeID][]uint32
	if reviews && c.State.Version() >= withScrubReviews {
		if bad, c.reviewed = c.beyondRepair(), time.Now(); len(bad) == 0 || maps.EqualFunc(bad, c.bad, slices.Equal) {
			c.bad, bad = bad, nil
		}
	}
	if !due && !probes && bad == nil {
		return rest{least: retryAfter}
	}
	began := time.Now()
	res, err := c.census().Take(c.ctx, bad)
	took := time.Since(began)
	if err == nil {
		err = c.store(stored, res.Census)
		scans, failed := c.markSharers(res.Marked, reviews)
		took, err = took*time.Duration(1+scans), errors.Join(err, failed)
		if probes {
			err = errors.Join(err, c.probeSuspects(res))
		}
		if reviews {
			err = errors.Join(err, c.review(res, bad))
		}
	}
	if err != nil {
		c.Log.Debug("damaged files not judged yet", "err", err)
	}
	return rest{least: max(retryAfter, censusRest*took)}
}

func (c *inspector) judge(op *metapb.JudgeDamage) error {
	return c.execute(&metapb.Command{Op: &metapb.Command_JudgeDamage{JudgeDamage: op}})
}

// store stores a census, unless it says nothing new.
func (c *inspector) store(old, now *metapb.Census) error {
	if old != nil {
		old.Index = now.GetIndex()
	}
	if proto.Equal(old, now) {
		return nil
	}
	return c.judge(&metapb.JudgeDamage{Census: now})
}

func (c *inspector) probeSuspects(res *damaged.Result) error {
	err := c.examine(res.Suspects, false)
	if c.unprobed = time.Now(); err != nil {
		return err
	}
	return c.judge(&metapb.JudgeDamage{Census: &metapb.Census{Probed: res.Census.GetIndex()}})
}

// review marks the files in bad stripes, and checks the marks again. Only fsck can tell that its own have ended.
func (c *inspector) review(res *damaged.Result, bad map[rfs.InodeID][]uint32) error {
	err := c.examine(res.Hit, false)
	if err == nil && bad != nil {
		c.bad = bad
	}
	marks := slices.DeleteFunc(res.Marked, func(x *metapb.Damage) bool {
		return x.GetCause() == metapb.Damage_CHECKED || x.GetInode() == 0
	})
	err = errors.Join(err, c.examine(marks, true))
	c.reviewed = time.Now()
	return err
}

// examine asks the targets about ranges of files. It marks those that are damaged or, if they are marked already, ends
// the marks of the others. It goes on after an error.
func (c *inspector) examine(all []*metapb.Damage, marked bool) (failed error) {
	var mu sync.Mutex
	for some := range slices.Chunk(all, flushedStep) {
		op, m := &metapb.JudgeDamage{}, c.newestMap()
		_ = parallel.Each(some, probeParallel, func(x *metapb.Damage) error {
			at, err := c.firstDamage(m, x)
			mu.Lock()
			defer mu.Unlock()
			switch {
			case err != nil:
				failed = cmp.Or(failed, err)
			case marked && at < 0:
				op.Mended = append(op.Mended, x)
			case !marked && at >= 0:
				x.From, op.Found = at, append(op.Found, x)
			}
			return nil
		})
		if len(op.Found) > 0 {
			c.Log.Warn("files have lost bytes: `rfs damaged ls` lists them", "files", len(op.Found))
		}
		if len(op.Found)+len(op.Mended) > 0 {
			failed = cmp.Or(c.judge(op), failed)
		}
	}
	return failed
}

// firstDamage returns the offset in a file of the first stripe within a range that cannot be read, or -1.
func (c *inspector) firstDamage(m *placement.Map, d *metapb.Damage) (int64, error) {
	content, err := c.census().Content(d)
	if err != nil {
		return 0, err
	}
	for _, x := range content.Extents {
		if !x.Whole && d.GetCause() != metapb.Damage_CORRUPT {
			continue
		}
		l := x.Layout(content.Layout)
		for _, piece := range x.Stripes(l) {
			ok, err := c.isIntact(m, l, piece, d.GetCause())
			if ok && err == nil && piece.Off < content.Last && content.Last <= piece.End() {
				ok, err = (&prober{term: c.term}).hasByte(m, x.Object, l, content.Last-1-x.Off+x.At)
			}
			if !ok || err != nil {
				return piece.Off, err
			}
		}
	}
	return -1, nil
}

// isIntact reports whether the data targets have the bytes of an extent that lies in one stripe.
func (c *inspector) isIntact(m *placement.Map, l rfs.Layout, x attr.Extent, cause metapb.Damage_Cause) (bool, error) {
	p := prober{term: c.term}
	stripe, in := l.Stripe(x.At)
	if cause == metapb.Damage_UNSYNCED {
		if has, err := p.hasStripe(m, x.Object, l, stripe); !has || err != nil {
			return false, err
		}
	}
	var failed error
	for shard := range l.K {
		off, end := l.ShardLen(shard, in), l.ShardLen(shard, in+x.Len)
		if off == end {
			continue
		}
		key := rfs.ShardKey{Inode: x.Object, Stripe: stripe, Shard: shard}
		rep, err := p.askShard(m, l, key)
		if cause == metapb.Damage_CORRUPT { // also on a member that is syncing, which this very stripe may prevent
			err = errors.Join(err, c.verify(m, l, key, off, end))
		}
		if errors.Is(err, rfs.ErrCorrupt) || err == nil && x.Whole && rep.Tag.IsZero() {
			return false, nil
		}
		failed = cmp.Or(failed, err)
	}
	return failed == nil, failed
}

// verify reads the blocks of a data shard from off to end. It fails with rfs.ErrCorrupt if one of them is bad.
func (c *inspector) verify(m *placement.Map, l rfs.Layout, key rfs.ShardKey, off, end uint32) error {
	ctx, cancel := context.WithTimeout(c.ctx, callTime)
	defer cancel()
	pool, sl, err := m.Slot(l, key.Stripe)
	if err != nil {
		return err
	} else if !m.IsUp(sl.Members[key.Shard]) {
		return rfs.ErrUnavailable
	}
	off, end = off/rfs.BlockSize*rfs.BlockSize, (end+rfs.BlockSize-1)/rfs.BlockSize*rfs.BlockSize
	to := wire.Common{Target: sl.Members[key.Shard], Key: key, Pool: pool.ID, Slot: sl.ID, Epoch: sl.Epoch}
	conn, err := c.lines.Conn(ctx, m.NodeOf(to.Target).Addr)
	if err != nil {
		return err
	}
	buf, err := c.Arena.Get(ctx, int(end-off))
	if err != nil {
		return err
	}
	defer buf.Release()
	hdr := wire.AppendRead(nil, &wire.Read{Common: to, Off: off, N: end - off})
	rep, err := conn.Call(ctx, wire.OpRead, hdr, nil, buf)
	if err != nil {
		return err
	} else if rep.Status != wire.StatusOK {
		return &transport.StatusError{Op: wire.OpRead, Status: rep.Status}
	}
	_, _, sums, err := wire.DecodeReadReply(rep.Header)
	if err != nil {
		return err
	}
	got := buf.Bytes()[:rep.Pushed]
	if _, bad := crc.Of(key.Inode, key.Stripe, key.Shard).Mismatch(off, got, sums.Len(), sums.At); bad {
		return rfs.ErrCorrupt
	}
	return nil
}

// beyondRepair returns the stripes in which the scrubs of the live targets could not repair a shard, by object.
func (c *inspector) beyondRepair() map[rfs.InodeID][]uint32 {
	var mu sync.Mutex
	m, bad := c.State.Map(), map[rfs.InodeID][]uint32{}
	live := slices.DeleteFunc(slices.Clone(m.Targets), func(t placement.Target) bool { return t.State != placement.Up })
	_ = parallel.Each(live, eachParallel, func(t placement.Target) error {
		// A target that does not answer is asked again at the next review.
		b, _ := c.call(m, t.ID, wire.OpScrub, wire.AppendCommon(nil, &wire.Common{Target: t.ID}))
		rep, _ := wire.DecodeScrubReply(b)
		mu.Lock()
		defer mu.Unlock()
		for _, f := range rep.Found {
			if at, has := slices.BinarySearch(bad[f.Key.Inode], f.Key.Stripe); !has && !f.Repaired {
				bad[f.Key.Inode] = slices.Insert(bad[f.Key.Inode], at, f.Key.Stripe)
			}
		}
		return nil
	})
	return bad
}
