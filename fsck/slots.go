package fsck

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/longlist"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	// maxWorkers is how many slots are checked at the same time.
	maxWorkers = 32
	// lookers is the number of goroutines that run lookAgain.
	lookers = 8
	// answerBytes is the size of the buffer for a target's answer.
	answerBytes = 128 << 10
	// answerTime is the timeout of a request to a target, and repairTime that of a repair.
	answerTime, repairTime = 5 * time.Second, 20 * time.Second
	// silence is how long the check waits for a target that does not answer. It is longer than the metadata service
	// takes to declare the target down.
	silence = 45 * time.Second
)

type slotRef struct {
	pool rfs.PoolID
	slot rfs.SlotID
}

// find returns the pool and the slot in a map.
func (r slotRef) find(m *placement.Map) (*placement.Pool, *placement.Slot) {
	p := m.Pool(r.pool)
	return p, &p.Slots[r.slot] // see checker.refresh
}

// checkData compares the stripes in all slots with the inodes. Any slot may hold any file, so it lists all slots for
// one range of inodes before it moves to the next range. Only that range has to be in memory.
func (c *checker) checkData(ctx context.Context) error {
	switch c.before.Next {
	case 0: // first, so that restored stripes are not reported as lost
		c.checkQuarantines(ctx)
	case math.MaxUint64: // the interrupted check has done all parts
		return nil
	}
	m := c.newest()
	var refs []slotRef
	width := 1
	for i := range m.Pools {
		width = max(width, m.Pools[i].Scheme.Width())
		for j := range m.Pools[i].Slots {
			refs = append(refs, slotRef{m.Pools[i].ID, rfs.SlotID(j)})
		}
	}
	size := c.cfg.inMemory
	if c.cfg.State != "" {
		size = min(size, savedPart)
	}
	parts := c.names.parts(c.before.Next, size)
	done := int64(c.names.below(c.before.Next) / size)
	for i, part := range parts {
		c.checkPart(ctx, refs, part, min(maxWorkers, 1+2*m.UpTargets()/width), func(slots int64) {
			c.cfg.Progress(CheckingData, (done+int64(i))*int64(len(refs))+slots, (done+int64(len(parts)))*int64(len(refs)))
		})
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err := c.save(part.End); err != nil {
			return err
		}
	}
	return nil
}

// checkPart checks all slots for one range of inodes, and then rechecks the suspects.
func (c *checker) checkPart(ctx context.Context, refs []slotRef, part rfs.InodeRange, workers int, progress func(slots int64)) {
	suspects := make(chan *suspect, 1<<12)
	var looking sync.WaitGroup
	for range lookers {
		looking.Go(func() {
			for s := range suspects {
				c.lookAgain(ctx, s)
			}
		})
	}
	var done atomic.Int64
	_ = parallel.Each(refs, workers, func(ref slotRef) error { // checkSlot notes what it could not check
		if ctx.Err() == nil {
			for _, own := range c.ownIn(part) {
				c.checkSlot(ctx, ref, own, suspects)
			}
			progress(done.Add(1))
		}
		return nil
	})
	close(suspects)
	looking.Wait()
	if ctx.Err() == nil {
		c.findEmpty(ctx, part)
	}
}

// checkSlot checks the stripes of one slot for a range of inodes. If the slot changes or a member goes down, it
// continues with the newest map.
func (c *checker) checkSlot(ctx context.Context, ref slotRef, part rfs.InodeRange, suspects chan<- *suspect) {
	from := rfs.ShardKey{Inode: part.First}
	for heard := time.Now(); ctx.Err() == nil; {
		m, was := c.newest(), from
		err := c.listSlot(ctx, m, ref, &from, part.End, suspects)
		if from != was {
			heard = time.Now()
		}
		if !c.tryAgain(ctx, ref, heard, err) {
			return
		}
	}
}

// tryAgain reports whether to retry work on a slot that ended with err. If so, it first pauses and fetches the map.
// heard is when the slot's members last answered; if that is too long ago, it gives up on the slot.
func (c *checker) tryAgain(ctx context.Context, ref slotRef, heard time.Time, err error) bool {
	if err == nil {
		return false
	}
	if time.Since(heard) <= silence {
		pause.For(ctx, 200*time.Millisecond)
		_ = c.refresh(ctx) // on failure, the retry uses the old map
		return true
	}
	_, sl := ref.find(c.newest())
	for _, id := range sl.Members {
		c.skip(id, fmt.Sprintf("slot %d of pool %d was not checked: %v", ref.slot, ref.pool, err))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.givenUp[ref] = true
	return false
}

func (c *checker) isGivenUp(ref slotRef) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.givenUp[ref]
}

// listSlot compares a slot's stripes with the inodes, starting at *from and stopping before the inode end. It
// advances *from, so that a retry can continue there.
func (c *checker) listSlot(ctx context.Context, m *placement.Map, ref slotRef, from *rfs.ShardKey, end rfs.InodeID, suspects chan<- *suspect) error {
	pool, sl := ref.find(m)
	for i, id := range sl.Members {
		switch {
		case !m.IsUp(id):
			c.skip(id, "it is down")
		case !m.Readable(sl, i):
			c.skip(id, "it is being compared with other targets: `rfs status` shows how far that is")
		}
	}
	inv, err := server.OpenInventory(ctx, c.ask(m, answerTime), m, pool, sl, *from)
	if err != nil {
		return err
	}
	orphan := rfs.InodeID(0)
	for {
		x, held, err := inv.Next(ctx)
		if err != nil {
			return err
		}
		if held == nil || x.Inode >= end {
			return nil
		}
		c.stripes.Add(1)
		s := &suspect{ref: ref, Stripe: x, at: time.Now()}
		h := &server.Holding{View: inv.View, Targets: inv.Targets, Held: held}
		shared := c.names.seeShared(pool.ID, x.Inode, x.Stripe)
		if node := c.names.ownerOf(x.Inode); node != nil {
			if node.see(x.Stripe); node.has(isMixed) {
				c.names.listed.add(x.Inode, x.Stripe)
			}
			s.compare(node, pool, h)
		} else if pack := c.names.packs[x.Inode]; pack != nil {
			pack.set(isSeen)
			s.compare(&pack.inode, pool, h)
		} else if shared {
			s.gone, s.stuck = damageOf(h)
		} else if r := c.names.missing[x.Inode]; r != nil {
			r.add(pool, ref.slot, x, h)
		} else if x.Inode != orphan && !c.names.mayHaveShards(x.Inode) {
			s.orphan, orphan = true, x.Inode
		}
		s.emptied = m.Has(withEmptiedShards) && !mayBeEmptied(pool, h).IsZero()
		if s.orphan || s.emptied || len(s.gone) > 0 || s.stuck != (stripe.ID{}) || s.end > 0 {
			select {
			case suspects <- s:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
		from.Inode, from.Stripe = x.Inode, x.Stripe+1
	}
}

// compare notes what looks wrong with a stripe.
func (s *suspect) compare(n *inode, pool *placement.Pool, h *server.Holding) {
	s.gone, s.stuck = damageOf(h)
	if n.typ() == attr.TypeFile && !n.has(isCut) {
		if end := endOf(pool, s.Stripe, h); end > n.size {
			s.end = end
		}
	}
}

// A part is a version that a target should have.
type part struct {
	target rfs.TargetID
	id     stripe.ID
}

// damageOf returns the parts that members lack, and the oldest version that is stuck because too few of its shards are
// left. It skips slots with an unreadable position, because their members will be resynced or rebuilt anyway.
func damageOf(h *server.Holding) (gone []part, stuck stripe.ID) {
	var readable rfs.ShardSet
	for _, m := range h.View.Members {
		if m.Readable {
			readable.Add(m.Pos)
		}
	}
	for i := range h.View.K + h.View.M {
		if !readable.Has(uint8(i)) {
			return nil, stripe.ID{}
		}
	}
	p := h.Decide()
	for _, a := range p.Repairs {
		if !a.Blank && h.View.Members[a.Member].Readable && isComplete(h, a.ID) {
			gone = append(gone, part{h.Targets[a.Member], a.ID})
		}
	}
	return gone, p.Result.Stuck
}

// isComplete reports whether any member has marked the version complete. If none has, its write may still be in
// progress.
func isComplete(h *server.Holding, id stripe.ID) bool {
	return slices.ContainsFunc(slices.Concat(h.Held...), func(v stripe.Version) bool { return v.ID == id && v.State == wire.Complete })
}

// endOf returns the file offset at which the stripe's data ends, according to its data shards. Bytes that were zeroed
// at the end do not count, unless the stripe was folded since.
func endOf(pool *placement.Pool, x stripe.Stripe, h *server.Holding) (end int64) {
	l := pool.Layout(0)
	for i, m := range h.View.Members {
		if m.Pos >= l.K || !m.Readable {
			continue
		}
		if n := shardEnd(h.Held[i], m.Pos); n > 0 {
			end = max(end, int64(x.Stripe)*l.StripeSize()+l.StripeOffset(m.Pos, n-1)+1)
		}
	}
	return end
}

// shardEnd computes the length of a data shard from its versions, which must be sorted oldest first.
func shardEnd(vs []stripe.Version, pos uint8) (end uint32) {
	for i := range vs {
		if vs[i].Kind == wire.Full {
			end = vs[i].Length
			continue
		}
		for _, g := range vs[i].Segments {
			switch {
			case g.Shard != pos:
			case !g.Zero:
				end = max(end, g.Off+g.Len)
			case g.Off+g.Len >= end:
				end = min(end, g.Off)
			}
		}
	}
	return end
}

// paceOf returns the channel that paces the LIST requests to a target. The channel holds one value, and receiving it
// gives the right to send a LIST. The value is the end of the target's pause, which lasts as long as the previous
// LIST took.
func (c *checker) paceOf(id rfs.TargetID) chan time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.paces[id] == nil {
		c.paces[id] = make(chan time.Time, 1)
		c.paces[id] <- time.Time{}
	}
	return c.paces[id]
}

// ask returns a server.Ask for the targets of a map.
func (c *checker) ask(m *placement.Map, d time.Duration) server.Ask {
	return func(ctx context.Context, id rfs.TargetID, op wire.Op, hdr, page []byte) (reply, filled []byte, err error) {
		if op == wire.OpList {
			turn := c.paceOf(id)
			if left := time.Until(<-turn); left > 0 {
				pause.For(ctx, left)
			}
			began := time.Now()
			defer func() { turn <- time.Now().Add(min(time.Since(began), time.Second)) }()
		}
		n := m.NodeOf(id)
		if n == nil {
			return nil, page, fmt.Errorf("target %v is on no node: %w", id, rfs.ErrUnavailable)
		}
		ctx, cancel := context.WithTimeout(ctx, d)
		defer cancel()
		if reply, filled, err = c.call(ctx, n.Addr, op, hdr, page, answerBytes); err != nil {
			return nil, page, fmt.Errorf("node %s: %w", n.Name, err)
		}
		return reply, filled, nil
	}
}

// call sends a request, and appends the answer's payload to page. size is that of the first buffer.
func (c *checker) call(ctx context.Context, to placement.Addr, op wire.Op, hdr, page []byte, size int) (reply, filled []byte, err error) {
	conn, err := c.lines.Conn(ctx, to)
	if err != nil {
		return nil, nil, err
	}
	err = longlist.Fetch(size, func(size int) (rep transport.Reply, err error) {
		buf, err := c.cfg.Arena.Get(ctx, size)
		if err != nil {
			return rep, err
		}
		defer buf.Release()
		if rep, err = conn.Call(ctx, op, hdr, nil, buf); err != nil {
			return rep, err
		}
		if rep.Status != wire.StatusOK {
			return rep, &transport.StatusError{Op: op, Status: rep.Status}
		}
		reply, filled = rep.Header, append(page, buf.Bytes()[:rep.Pushed]...)
		return rep, nil
	})
	return reply, filled, err
}
