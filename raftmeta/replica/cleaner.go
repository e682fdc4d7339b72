package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// The cleaner runs on the leader: it finishes what clients left. Its queues are part of the state, so that the next leader
// goes on. Each has a loop of its own, and none waits for the others.
//
//   - Removed inodes: the targets delete their bytes (purge.go).
//   - Files whose writer died: the targets tell their sizes (sizes.go).
//   - Truncations of sessions that ended: the cleaner sends TRIM to the targets that can have the bytes.
//   - Files that ended sessions had open or locked.
//   - Files that were there before a quota, which are counted.
//   - Packs of small files of which little is left (repack.go).
//   - Spaces of jobs whose time is over, and the files of ended ones (jobs.go).

const (
	// cleanTime is how long a target may take for one request.
	cleanTime = 5 * time.Second
	// cleanGather is how long the cleaner waits for more work, so that it shares a command and its sync.
	cleanGather = 200 * time.Millisecond
	// cleanPause is how long the cleaner rests when it had nothing to do, or could not do it.
	cleanPause = 2 * time.Second
	// cleanRest is the shortest pause between two steps of a chore.
	cleanRest = 5 * time.Millisecond
	// cleanBatch is how many truncations the cleaner reads from the state at a time, and trimParallel how many of them it
	// finishes at a time.
	cleanBatch   = 256
	trimParallel = 16
	// eachParallel is how many targets each calls at a time.
	eachParallel = 64
	// releaseFiles is how many files of ended sessions a command releases, and releaseParallel how many such commands share a sync.
	releaseFiles, releaseParallel = 32, 8
	// countDirsAtOnce is how many directories a command may count.
	countDirsAtOnce = 128
)

// clean runs until the leadership ends.
func (l *lead) clean() {
	c := &cleaner{l: l, lines: transport.Lines{T: l.r.opts.Transport}, busy: map[rfs.TargetID]bool{}, first: firstCursors{}}
	defer c.lines.Close()
	c.runs.Go(l.releaseLeftovers)
	c.runs.Go(func() { c.repeat(l.countDirs) })
	c.runs.Go(func() { c.repeat(c.sweepTrims) })
	c.runs.Go(func() { c.repeat(c.recoverSizes) })
	c.runs.Go(func() { c.repeat(c.purge) })
	c.runs.Go(func() { c.repeat(c.cleanJobs) })
	c.runs.Go(func() { c.repeat(c.repackSparse) })
	c.runs.Wait()
}

type cleaner struct {
	l     *lead
	lines transport.Lines
	runs  sync.WaitGroup
	first firstCursors // only purge uses it

	mu    sync.Mutex            // guards all below, which is of purge
	busy  map[rfs.TargetID]bool // targets that delete, or whose progress is not stored yet
	ended []purgeRun
}

// repeat calls pass until the leadership ends: again soon if it got on and there is more to do, and else when there is more work.
func (c *cleaner) repeat(pass func() (more bool)) {
	for c.l.ctx.Err() == nil {
		more := c.l.queue.on(struct{}{})
		if pass() {
			pause.For(c.l.ctx, cleanRest)
			continue
		}
		pause.For(c.l.ctx, cleanGather)
		idle := time.NewTimer(cleanPause)
		select {
		case <-more:
		case <-idle.C:
		case <-c.l.ctx.Done():
		}
		idle.Stop()
	}
}

// rest pauses after a step of a chore, so that other commands have at least half of the time.
func (l *lead) rest(began time.Time) { pause.For(l.ctx, max(time.Since(began), cleanRest)) }

// releaseLeftovers releases the files of ended sessions, in steps. It leaves other commands at least half of the time.
func (l *lead) releaseLeftovers() {
	for l.ctx.Err() == nil {
		more := l.queue.on(struct{}{})
		if files := l.r.st.Leftovers(releaseParallel * releaseFiles); len(files) > 0 {
			began := time.Now()
			if parallel(slices.Collect(slices.Chunk(files, releaseFiles)), releaseParallel, l.release) != nil {
				pause.For(l.ctx, cleanGather) // the leadership is about to end
			}
			l.rest(began)
			continue
		}
		select {
		case <-more:
		case <-l.ctx.Done():
		}
	}
}

func (l *lead) release(files []rfs.InodeID) error {
	op := &metapb.Close{}
	for _, ino := range files {
		op.Files = append(op.Files, &metapb.CloseOne{Inode: uint64(ino)})
	}
	rep := l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_Close{Close: op}})
	return metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
}

// countDirs counts some inodes for quotas that came later. It leaves other commands at least half of the time.
func (l *lead) countDirs() (more bool) {
	step := l.r.st.Uncounted(countDirsAtOnce)
	if step == nil {
		return false
	}
	began := time.Now()
	rep := l.r.withNames(l.ctx, l, 0, func() *metapb.Response {
		return l.r.executeOwn(l.ctx, &metapb.Command{Op: &metapb.Command_CountStep{CountStep: step}})
	})
	l.rest(began)
	return rep.GetStatus() == 0
}

// call sends a data request to a target.
func (c *cleaner) call(m *placement.Map, id rfs.TargetID, op wire.Op, hdr []byte) ([]byte, error) {
	limit := cleanTime
	switch op {
	case wire.OpSync, wire.OpRelay, wire.OpPurge, wire.OpResolve:
		limit *= 4 // a flush may have much to write, and a stripe to rebuild
	case wire.OpRepack:
		limit = repackTime
	}
	ctx, cancel := context.WithTimeout(c.l.ctx, limit)
	defer cancel()
	n := m.NodeOf(id)
	if n == nil {
		return nil, fmt.Errorf("target %v is on no node", id)
	}
	conn, err := c.lines.Conn(ctx, n.Addr)
	if err != nil {
		return nil, err
	}
	rep, err := conn.Call(ctx, op, hdr, nil, nil)
	if err != nil {
		return nil, err
	}
	if rep.Status != wire.StatusOK { // NOT-FOUND, too: a daemon that has just started may not have opened the target yet
		return nil, &transport.StatusError{Op: op, Status: rep.Status}
	}
	return rep.Header, nil
}

// sync makes all that a target has answered durable.
func (c *cleaner) sync(m *placement.Map, id rfs.TargetID) error {
	_, err := c.call(m, id, wire.OpSync, wire.AppendCommon(nil, &wire.Common{Target: id}))
	return err
}

// sweepTrims sends the TRIMs of truncations whose sessions ended. The next client that makes the file longer punches the
// rest of the stripe: see Attr.Trims.
func (c *cleaner) sweepTrims() (more bool) {
	trims, err := c.l.r.st.OrphanTrims(cleanBatch)
	if err != nil {
		c.l.r.log.Error("truncations not read", "err", err)
	}
	err = parallel(trims, trimParallel, c.sweep)
	if err != nil {
		c.l.r.log.Debug("truncations not swept yet", "err", err)
	}
	return len(trims) == cleanBatch && err == nil
}

func (c *cleaner) sweep(t state.OrphanTrim) error {
	from, in := t.Layout.Stripe(t.Size)
	if in > 0 {
		from++
	}
	cut := attr.Trim{Size: t.Size, End: t.End}
	slots := func(p *placement.Pool) []placement.Slot { return p.SlotsOf(t.Layout, from, cut.Reach()) }
	err := c.each(t.Layout.Pool, slots, func(m *placement.Map, id rfs.TargetID) error {
		hdr := wire.AppendTagRequest(nil, &wire.TagRequest{
			Common: wire.Common{Target: id, Key: rfs.ShardKey{Inode: t.Inode, Stripe: from}, Pool: t.Layout.Pool}, Tag: t.Tag,
		})
		if _, err := c.call(m, id, wire.OpTrim, hdr); err != nil {
			return err
		}
		return c.sync(m, id)
	})
	if err != nil {
		return fmt.Errorf("inode %v: %w", t.Inode, err)
	}
	return c.execute(&metapb.Command{Op: &metapb.Command_TrimSwept{TrimSwept: &metapb.TrimSwept{Inode: uint64(t.Inode), Tag: attr.TagToPB(t.Tag)}}})
}

// execute is executeOwn, which first recalls the delegations that are in the command's way. It fails if their clients do not answer, or when the
// leadership is about to end.
func (c *cleaner) execute(cmd *metapb.Command) error {
	rep := c.l.r.withNames(c.l.ctx, c.l, 0, func() *metapb.Response { return c.l.r.executeOwn(c.l.ctx, cmd) })
	if rep.GetPending() {
		return fmt.Errorf("a client has not given its delegation back yet: %w", rfs.ErrUnavailable)
	}
	return metapb.Error(wire.OpMeta, wire.Status(rep.GetStatus()), rep)
}

// allSlots chooses all slots of a pool for each.
func allSlots(p *placement.Pool) []placement.Slot { return p.Slots }

// each calls f for every live target of some slots of the pool, a few at a time, and also for targets that come up meanwhile:
// these may have synced with peers that had not been called yet.
func (c *cleaner) each(pool rfs.PoolID, slots func(*placement.Pool) []placement.Slot, f func(*placement.Map, rfs.TargetID) error) error {
	done := map[rfs.TargetID]bool{}
	for {
		m := c.l.r.st.Map()
		p := m.Pool(pool)
		some := slots(p)
		var todo []rfs.TargetID
		for id := range placement.MembersOf(some) {
			if !done[id] && m.IsUp(id) {
				todo = append(todo, id)
				done[id] = true
			}
		}
		if err := parallel(todo, eachParallel, func(id rfs.TargetID) error { return f(m, id) }); err != nil {
			return err
		}
		switch {
		case !m.ReachesSlots(p, some):
			return fmt.Errorf("pool %d has slots with too few live targets: %w", pool, rfs.ErrUnavailable)
		case len(todo) == 0:
			return nil
		}
	}
}

// poolTargets returns the targets of each pool's slots.
func poolTargets(m *placement.Map) map[rfs.PoolID]map[rfs.TargetID]bool {
	out := map[rfs.PoolID]map[rfs.TargetID]bool{}
	for i := range m.Pools {
		out[m.Pools[i].ID] = placement.MembersOf(m.Pools[i].Slots)
	}
	return out
}

// parallel calls f for all xs, up to most at a time, and returns all errors.
func parallel[T any](xs []T, most int, f func(T) error) error {
	errs := make([]error, len(xs))
	free := make(chan struct{}, most)
	var wg sync.WaitGroup
	for i, x := range xs {
		free <- struct{}{}
		wg.Go(func() {
			errs[i] = f(x)
			<-free
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
