package replica

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/pause"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// The deletion of removed files. Each target has a cursor into the queue of removed inodes, and hears of the inodes after it:
//
//	queue ..|======== batch ========|......     sorted, as ranges of numbers: 1 to 3 bytes a file
//	        cursor                  |           PURGE: the target looks only for what it has
//	                                +---------> durable, then the cursor moves
//
// A batch is told in two parts:
//
//   - Files of few stripes concern the targets of their slots, and each target gets a list of its own. Writers say how far the
//     stripes reach that they sent to targets (attr.CommitSpec.Stripes), whether these took them or not. A slot that gets another target meanwhile has its
//     files queued once more (state.Purge).
//   - All other files concern everybody: long ones, truncated ones, and those whose writers died. The leader calls a few targets, and each passes the list on to
//     its share of the others (RELAY).
//
// Where one list of all files is shorter for all targets together, as after the removal of a whole tree, they get that.
//
// A target that was told of a file also refuses repairs of it.
//
// An entry leaves the queue when all targets of the map have passed it. A target that is down holds the entries until it
// is back, or removed. A slow one delays those that share its relay by a second, once: afterwards it has a cursor of its own. A target that is
// registered again may have forgotten what it was told: its cursor goes back to the first entry that some target has not passed.

const (
	// purgeBatch is how many inodes are a batch, and firstBatch how many for targets of the first release, which get a
	// DELETE for each.
	purgeBatch, firstBatch = 1 << 16, 256
	// purgeRelays is how many targets the leader calls for a batch. Each of these passes it on to its share of the others.
	purgeRelays = 16
	// purgeStarts is how many batches a pass reads. Most targets are at the same place of the queue and share one.
	purgeStarts = 8
	// firstParallel is how many DELETEs are under way to a target, and firstRate how many it gets per second.
	firstParallel, firstRate = 8, 1000
	// callBytes is what a call costs, in bytes of lists, and ownParallel how many targets of a relay the leader tells of their own files at a time.
	callBytes, ownParallel = 256, 8
	// ownGrace is how long targets that have finished wait for others.
	ownGrace = time.Second
	// gatherTarget is how much longer the leader gathers removed files for each target that has to hear of them.
	gatherTarget = time.Millisecond
)

// A purgeRun is a target's way through one batch. It ended at number to, or failed if that is 0.
type purgeRun struct {
	target  rfs.TargetID
	to      uint64
	returns uint32 // of the target's cursor when the run began
	since   rfs.Epoch
}

// removedFiles are a batch: the inodes of the queue between two cursors.
type removedFiles struct {
	files []state.Purge // for targets of the first release, which get those of their pools
	pools map[rfs.PoolID]map[rfs.TargetID]bool
	lists []wire.Inodes                  // for all others
	own   map[rfs.TargetID][]wire.Inodes // lists of single targets beside
	last  uint64
}

// purge has each live target that is idle delete the next batch. It returns false when there is no more to do.
func (c *cleaner) purge() (more bool) {
	c.recordPurged()
	now := c.l.r.st.Summary()
	if now.Purges == 0 {
		return false
	}
	m, last := now.Map, now.Counters.NextPurge-1
	cursors, calls := c.l.r.st.PurgeCursors(), purgeRelays
	if !m.Has(placement.Version2) {
		cursors, calls = c.first.now(m, cursors), len(cursors) // each hears for itself
	}
	idle := map[uint64][]purgeRun{} // by cursor
	for id, cursor := range cursors {
		if !m.IsUp(id) || cursor.At >= last {
			continue
		}
		more = true
		if at := cursor.At; (len(idle[at]) > 0 || len(idle) < purgeStarts) && c.begin(id) {
			idle[at] = append(idle[at], purgeRun{target: id, returns: cursor.Returns, since: m.Target(id).Since})
		}
	}
	for at, runs := range idle {
		b, err := c.removedAfter(m, at, runs)
		if err != nil {
			c.l.r.log.Error("removed files not read", "err", err)
		}
		if err != nil || b == nil {
			c.end(runs)
			continue
		}
		for some := range slices.Chunk(runs, min((len(runs)+calls-1)/calls, wire.MaxRelay)) {
			c.runs.Go(func() { c.purgeOn(m, some, b) })
		}
	}
	if more {
		pause.For(c.l.ctx, cleanGather+time.Duration(m.UpTargets())*gatherTarget)
	}
	return more
}

// begin reports whether a target is idle, and makes it busy.
func (c *cleaner) begin(id rfs.TargetID) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.busy[id] {
		return false
	}
	c.busy[id] = true
	return true
}

func (c *cleaner) end(runs []purgeRun) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = append(c.ended, runs...)
}

// recordPurged stores the cursors of the targets that have come to the end of a batch, and has the queue shrink.
func (c *cleaner) recordPurged() {
	c.mu.Lock()
	ended := c.ended
	c.ended = nil
	c.mu.Unlock()
	op := &metapb.Purged{}
	for _, run := range ended {
		if run.to > 0 {
			op.Cursors = append(op.Cursors, &metapb.Cursor{Target: run.target[:], Seq: run.to, Returns: run.returns})
			c.first[run.target] = firstCursor{run.to, run.since}
		}
	}
	if m := c.l.r.st.Map(); !m.Has(placement.Version2) {
		op.Cursors = c.first.toStore(m, c.l.r.st.PurgeCursors())
	}
	for len(op.Cursors) > 0 || c.l.r.st.HasPurged() {
		if c.execute(&metapb.Command{Op: &metapb.Command_Purged{Purged: op}}) != nil {
			break // the leadership is about to end
		}
		op = &metapb.Purged{}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, run := range ended {
		delete(c.busy, run.target)
	}
}

// removedAfter reads the batch after the cursor of some targets. It returns nil while bytes of files that a dead client never reported may still arrive.
func (c *cleaner) removedAfter(m *placement.Map, at uint64, runs []purgeRun) (b *removedFiles, err error) {
	b = new(removedFiles)
	if !m.Has(placement.Version2) {
		b.pools = poolTargets(m)
		b.files, b.last, err = c.l.r.st.Queued(at, firstBatch)
		return b, err
	}
	files, last, err := c.l.r.st.Queued(at, purgeBatch)
	unreported := slices.ContainsFunc(files, func(f state.Purge) bool { return f.Layout.K == 0 })
	if now := c.l.r.st.Summary(); unreported && !c.l.fenced(now.Map, now.FenceBelow) {
		return nil, err
	}
	b.last = last
	b.divide(c.l.r.st.Map(), files, runs) // a map that is older than the files could lack a target which their slots had got by then
	return b, err
}

// divide decides what all targets hear of the files, and what single ones hear.
func (b *removedFiles) divide(m *placement.Map, files []state.Purge, runs []purgeRun) {
	near := make(map[rfs.TargetID][]rfs.InodeID, len(runs))
	for _, run := range runs {
		near[run.target] = nil
	}
	all, far := make([]rfs.InodeID, len(files)), []rfs.InodeID{}
	for i := range files {
		f := &files[i]
		all[i] = f.Inode
		slots := f.Slots(m)
		if slots == nil {
			far = append(far, f.Inode)
		}
		for j := range slots {
			for _, ids := range [...][]rfs.TargetID{slots[j].Members, slots[j].Incoming} {
				for _, id := range ids {
					if list, asked := near[id]; asked {
						near[id] = append(list, f.Inode)
					}
				}
			}
		}
	}
	const room = transport.MaxHeader - wire.MaxRelaySize
	b.lists, b.own = packInodes(far, room), map[rfs.TargetID][]wire.Inodes{}
	cost := len(runs) * costOf(b.lists)
	for id, list := range near {
		if len(list) > 0 {
			b.own[id] = packInodes(list, transport.MaxHeader-wire.InodeRequestSize)
			cost += costOf(b.own[id])
		}
	}
	if one := packInodes(all, room); len(runs)*costOf(one) <= cost {
		b.lists, b.own = one, nil
	}
}

// costOf returns what it costs to tell a target of lists, in bytes.
func costOf(lists []wire.Inodes) (sum int) {
	for _, l := range lists {
		sum += callBytes + len(l)
	}
	return sum
}

// purgeOn has some targets durably delete all files of a batch. Those that do not will be asked again.
func (c *cleaner) purgeOn(m *placement.Map, runs []purgeRun, b *removedFiles) {
	byTarget := map[rfs.TargetID]purgeRun{}
	var ids []rfs.TargetID
	for _, run := range runs {
		byTarget[run.target] = run
		ids = append(ids, run.target)
	}
	var err error
	if m.Has(placement.Version2) {
		ids, err = c.relay(m, ids, b)
	} else if err = errors.Join(c.deleteSingly(m, ids[0], b), c.sync(m, ids[0])); err != nil {
		ids = nil
	}
	var heard []purgeRun
	for _, id := range ids {
		heard = append(heard, byTarget[id])
		delete(byTarget, id)
	}
	c.retryLater(slices.Collect(maps.Values(byTarget)), err)
	c.purgeOwn(m, heard, b)
}

// retryLater ends runs that have failed after a pause.
func (c *cleaner) retryLater(failed []purgeRun, err error) {
	if len(failed) == 0 {
		return
	}
	c.l.r.log.Debug("shards not deleted yet", "targets", len(failed), "first", failed[0].target, "err", err)
	c.runs.Go(func() {
		pause.For(c.l.ctx, cleanPause)
		c.end(failed)
	})
}

// purgeOwn has some targets durably delete the files of which only single targets hear. Those that finish within ownGrace stay at one place of the
// queue.
func (c *cleaner) purgeOwn(m *placement.Map, runs []purgeRun, b *removedFiles) {
	var mu sync.Mutex
	var done []purgeRun
	end := func() {
		mu.Lock()
		defer mu.Unlock()
		c.end(done)
		done = nil
	}
	began := time.Now()
	grace := time.AfterFunc(ownGrace, end)
	_ = parallel(runs, ownParallel, func(run purgeRun) error {
		if err := c.tell(m, run.target, b.own[run.target]); err != nil {
			c.retryLater([]purgeRun{run}, err)
			return nil
		}
		run.to = b.last
		mu.Lock()
		done = append(done, run)
		mu.Unlock()
		if time.Since(began) > ownGrace {
			end()
		}
		return nil
	})
	grace.Stop()
	end()
}

// tell has a target durably delete the files of some lists.
func (c *cleaner) tell(m *placement.Map, id rfs.TargetID, lists []wire.Inodes) error {
	found := uint32(0)
	for i, l := range lists {
		r := wire.InodeRequest{Inodes: l}
		if i == len(lists)-1 {
			r.Flags = wire.FlagDurable
		}
		if err := c.askInodes(m, id, wire.OpPurge, r, func(rep *wire.InodeReply) { found += rep.Count }); err != nil {
			return err
		}
	}
	c.pace(int(found), c.l.r.opts.CleanRate)
	return nil
}

// relay has the first target tell the others what all hear of a batch, and returns those that have durably deleted these files.
func (c *cleaner) relay(m *placement.Map, ids []rfs.TargetID, b *removedFiles) ([]rfs.TargetID, error) {
	for i, l := range b.lists {
		r := wire.Relay{Common: wire.Common{Target: ids[0]}, Targets: ids, Inodes: l}
		if i == len(b.lists)-1 {
			r.Flags = wire.FlagDurable
		}
		rep, err := c.call(m, ids[0], wire.OpRelay, wire.AppendRelay(nil, &r))
		if err != nil {
			return nil, err
		}
		found, err := wire.DecodeRelayReply(rep, len(ids))
		if err != nil {
			return nil, err
		}
		var finished []rfs.TargetID
		most := uint32(0)
		for j, n := range found {
			if n != wire.NotRelayed {
				finished = append(finished, ids[j])
				most = max(most, n)
			}
		}
		c.pace(int(most), c.l.r.opts.CleanRate)
		if ids = finished; len(ids) == 0 {
			return nil, nil
		}
	}
	return ids, nil
}

// pace waits for as long as n files take at a rate. Without rate it does not wait.
func (c *cleaner) pace(n, rate int) {
	if rate > 0 {
		pause.For(c.l.ctx, time.Duration(n)*time.Second/time.Duration(rate))
	}
}

// askInodes sends a request about many inodes, again until the target has come to the end of the list. It passes all replies on.
func (c *cleaner) askInodes(m *placement.Map, id rfs.TargetID, op wire.Op, r wire.InodeRequest, heard func(*wire.InodeReply)) error {
	r.Target = id
	for {
		b, err := c.call(m, id, op, wire.AppendInodeRequest(nil, &r))
		if err != nil {
			return err
		}
		rep, err := wire.DecodeInodeReply(b)
		if err != nil {
			return err
		}
		heard(&rep)
		if rep.Next == 0 {
			return nil
		}
		r.Key.Inode = rep.Next
	}
}

// deleteSingly has a target of the first release delete the files of its pools, one by one.
func (c *cleaner) deleteSingly(m *placement.Map, id rfs.TargetID, b *removedFiles) error {
	began := time.Now()
	mine := slices.DeleteFunc(slices.Clone(b.files), func(p state.Purge) bool { return !b.pools[p.Layout.Pool][id] })
	err := parallel(mine, firstParallel, func(p state.Purge) error {
		_, err := c.call(m, id, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: id, Key: rfs.ShardKey{Inode: p.Inode}, Pool: p.Layout.Pool}))
		return err
	})
	pause.For(c.l.ctx, time.Duration(len(mine))*time.Second/time.Duration(cmp.Or(c.l.r.opts.CleanRate, firstRate))-time.Since(began))
	return err
}
