package keeper

import (
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// This file deletes the shards of removed files. The request and the state's queue are called PURGE and state.Purge,
// but have nothing to do with `rfs purge`, which removes old files (aging.go). Each target has a cursor into the queue
// of removed inodes, and is sent the inodes after it:
//
//	queue ..|======== batch ========|......     sorted, as ranges of numbers: 1 to 3 bytes a file
//	        cursor                  |           PURGE: the target looks only for what it has
//	                                +---------> durable, then the cursor moves
//
// A batch is sent in two parts:
//
//   - A file with few stripes concerns only the targets of their slots, so each target gets its own list of such
//     files. Writers report how many stripes they may have sent (attr.CommitSpec.Stripes). If a slot gets another
//     target meanwhile, its files are queued again (state.Purge). A target that was down gets all these files: it may
//     have shards of slots that it has left, and join them again.
//   - Long files, truncated files, and files whose writers died concern all targets. The leader sends their list to
//     a few targets, and each passes it on to its share of the others (RELAY).
//
// If one list of all files takes fewer bytes in total, as after the removal of a whole tree, all targets get that list
// instead.
//
// Once a target has been told to delete a file, it also refuses writes and repairs of that file.
//
// An entry leaves the queue when all targets of the map have passed it. A target that is down keeps the entries there
// until it is back, or removed. A slow target delays the others in its relay by a second, but only once: after that
// its cursor differs from theirs. A target that is registered again may have forgotten what it was told: its cursor
// goes back to the first entry that some target has not passed.

const (
	// deleteBatch is the number of inodes in a batch.
	deleteBatch = 1 << 16
	// deleteRelays is how many targets the leader calls for a batch. Each of these passes it on to its share of the
	// others.
	deleteRelays = 16
	// deleteStarts is how many batches a pass reads. Most targets have the same cursor, and share one batch.
	deleteStarts = 8
	// callBytes is the overhead of one call, expressed as bytes of inode lists. ownParallel is how many targets of a
	// relay are sent their own lists concurrently.
	callBytes, ownParallel = 256, 8
	// ownGrace is how long targets that have finished wait for others.
	ownGrace = time.Second
	// lingerTarget is the extra time, per live target, for which the leader collects removed files before the next
	// batch.
	lingerTarget = time.Millisecond
)

// deleter is the chore that deletes removed files.
type deleter struct {
	*term
	targets *Targets
	first   firstCursors            // only pass uses it
	missed  map[rfs.TargetID]uint64 // likewise; the last entry that was queued while each target was down

	mu    sync.Mutex
	busy  map[rfs.TargetID]bool // targets that are deleting, or whose progress is not stored yet
	ended []deleteRun
}

// A deleteRun is the work of one target on one batch. to is the target's new cursor, or 0 if the run has failed.
type deleteRun struct {
	target  rfs.TargetID
	to      uint64
	returns uint32 // the cursor's Returns when the run began
	since   rfs.Epoch
	wasDown bool // when some of the files were removed
}

// removedFiles are a batch: the inodes of the queue between two cursors.
type removedFiles struct {
	files []state.Purge                  // for targets of release 0.1; each gets the files of its pools
	lists []wire.Inodes                  // the lists that every newer target gets
	own   map[rfs.TargetID][]wire.Inodes // additional lists for individual targets
	last  uint64
}

// pass sends the next batch to each live target that is not busy.
func (d *deleter) pass() rest {
	d.recordProgress()
	now := d.State.Summary()
	m, last := now.Map, now.Counters.NextPurge-1
	if d.missed == nil { // any target may have been down under the last leader
		d.missed = map[rfs.TargetID]uint64{}
		for i := 0; now.Purges > 0 && i < len(m.Targets); i++ {
			d.missed[m.Targets[i].ID] = last
		}
	}
	if now.Purges == 0 {
		return idle
	}
	cursors, calls := d.State.PurgeCursors(), deleteRelays
	if !m.Has(withRelays) {
		cursors, calls = d.first.now(m, cursors), len(cursors) // version 1 has no relays
	}
	more, ready := false, map[uint64][]deleteRun{} // by cursor
	for id, cursor := range cursors {
		if !m.IsUp(id) {
			d.missed[id] = last
		}
		if !m.IsUp(id) || cursor.At >= last {
			continue
		}
		more = true
		if at := cursor.At; (len(ready[at]) > 0 || len(ready) < deleteStarts) && d.begin(id) {
			run := deleteRun{target: id, returns: cursor.Returns, since: m.Target(id).Since, wasDown: at < d.missed[id]}
			ready[at] = append(ready[at], run)
		}
	}
	for at, runs := range ready {
		b, err := d.removedAfter(m, at, runs)
		if err != nil {
			d.Log.Error("removed files not read", "err", err)
		}
		if err != nil || b == nil {
			d.end(runs)
			continue
		}
		for some := range slices.Chunk(runs, min((len(runs)+calls-1)/calls, wire.MaxRelay)) {
			d.runs.Go(func() { d.deleteOn(m, some, b) })
		}
	}
	if more {
		return rest{least: linger + time.Duration(m.UpTargets())*lingerTarget}
	}
	return idle
}

// begin marks a target as busy. It returns false if the target was busy already.
func (d *deleter) begin(id rfs.TargetID) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.busy[id] {
		return false
	}
	d.busy[id] = true
	return true
}

func (d *deleter) end(runs []deleteRun) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.ended = append(d.ended, runs...)
}

// recordProgress stores the cursors of the targets that have finished a batch, and trims the queue.
func (d *deleter) recordProgress() {
	d.mu.Lock()
	ended := d.ended
	d.ended = nil
	d.mu.Unlock()
	op := &metapb.Purged{}
	for _, run := range ended {
		if run.to > 0 {
			op.Cursors = append(op.Cursors, &metapb.Cursor{Target: run.target[:], Seq: run.to, Returns: run.returns})
			d.first[run.target] = firstCursor{run.to, run.since}
		}
	}
	if m := d.State.Map(); !m.Has(withRelays) {
		op.Cursors = d.first.toStore(m, d.State.PurgeCursors())
	}
	if len(op.Cursors) > 0 {
		d.newestMap() // the state queues files again whose slots have changed
	}
	for len(op.Cursors) > 0 || d.State.HasPurged() {
		if d.execute(&metapb.Command{Op: &metapb.Command_Purged{Purged: op}}) != nil {
			break // the leadership is about to end
		}
		op = &metapb.Purged{}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, run := range ended {
		delete(d.busy, run.target)
	}
}

// removedAfter reads the batch after the cursor of some targets. It returns nil while bytes of files that a dead
// client never reported may still arrive.
func (d *deleter) removedAfter(m *placement.Map, at uint64, runs []deleteRun) (b *removedFiles, err error) {
	b = new(removedFiles)
	if !m.Has(withRelays) {
		b.files, b.last, err = d.State.Queued(at, firstBatch)
		return b, err
	}
	files, last, err := d.State.Queued(at, deleteBatch)
	unreported := slices.ContainsFunc(files, func(f state.Purge) bool { return f.Layout.K == 0 })
	if unreported && !d.targets.Fenced() {
		return nil, err
	}
	b.last = last
	// The map is read after the files, so that it has every target that their slots had by then.
	b.divide(d.State.Map(), files, runs)
	return b, err
}

// divide divides the files into lists for all targets and lists for single ones.
func (b *removedFiles) divide(m *placement.Map, files []state.Purge, runs []deleteRun) {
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
	for _, run := range runs {
		if run.wasDown {
			near[run.target] = all
		}
	}
	const maxBytes = transport.MaxHeader - wire.MaxRelaySize
	b.lists, b.own = packInodes(far, maxBytes), map[rfs.TargetID][]wire.Inodes{}
	cost := len(runs) * costOf(b.lists)
	for id, list := range near {
		if len(list) > 0 {
			b.own[id] = packInodes(list, transport.MaxHeader-wire.InodeRequestSize)
			cost += costOf(b.own[id])
		}
	}
	if one := packInodes(all, maxBytes); len(runs)*costOf(one) <= cost {
		b.lists, b.own = one, nil
	}
}

// costOf returns the cost of sending lists to one target, in bytes.
func costOf(lists []wire.Inodes) (sum int) {
	for _, l := range lists {
		sum += callBytes + len(l)
	}
	return sum
}

// deleteOn asks the targets of runs to durably delete all files of a batch. Targets that fail are retried later.
func (d *deleter) deleteOn(m *placement.Map, runs []deleteRun, b *removedFiles) {
	var ids []rfs.TargetID
	for _, run := range runs {
		ids = append(ids, run.target)
	}
	send := d.relay
	if !m.Has(withRelays) {
		send = d.withoutRelay
	}
	ids, err := send(m, ids, b)
	heard := func(run deleteRun) bool { return slices.Contains(ids, run.target) }
	d.retryLater(slices.DeleteFunc(slices.Clone(runs), heard), err)
	d.deleteOwnLists(m, slices.DeleteFunc(slices.Clone(runs), func(run deleteRun) bool { return !heard(run) }), b)
}

func (d *deleter) retryLater(failed []deleteRun, err error) {
	if len(failed) == 0 {
		return
	}
	d.Log.Debug("shards not deleted yet", "targets", len(failed), "first", failed[0].target, "err", err)
	d.runs.Go(func() {
		pause.For(d.ctx, retryAfter)
		d.end(failed)
	})
}

// deleteOwnLists asks each target of runs to durably delete the files on its own list. The targets that finish within
// ownGrace move their cursors together, so that they share the next batch.
func (d *deleter) deleteOwnLists(m *placement.Map, runs []deleteRun, b *removedFiles) {
	var mu sync.Mutex
	var done []deleteRun
	end := func() {
		mu.Lock()
		defer mu.Unlock()
		d.end(done)
		done = nil
	}
	began := time.Now()
	grace := time.AfterFunc(ownGrace, end)
	_ = parallel.Each(runs, ownParallel, func(run deleteRun) error {
		if err := d.tell(m, run.target, b.own[run.target]); err != nil {
			d.retryLater([]deleteRun{run}, err)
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

// tell asks a target to durably delete the files on the given lists.
func (d *deleter) tell(m *placement.Map, id rfs.TargetID, lists []wire.Inodes) error {
	found := uint32(0)
	for i, l := range lists {
		r := wire.InodeRequest{Inodes: l}
		if i == len(lists)-1 {
			r.Flags = wire.FlagDurable
		}
		if err := d.askInodes(m, id, wire.OpPurge, r, func(rep *wire.InodeReply) { found += rep.Count }); err != nil {
			return err
		}
	}
	d.pace(found)
	return nil
}

// relay has the first target pass the shared lists of a batch on to the others. It returns the targets that have
// durably deleted these files.
func (d *deleter) relay(m *placement.Map, ids []rfs.TargetID, b *removedFiles) ([]rfs.TargetID, error) {
	for i, l := range b.lists {
		r := wire.Relay{Common: wire.Common{Target: ids[0]}, Targets: ids, Inodes: l}
		if i == len(b.lists)-1 {
			r.Flags = wire.FlagDurable
		}
		rep, err := d.call(m, ids[0], wire.OpRelay, wire.AppendRelay(nil, &r))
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
		d.pace(most)
		if ids = finished; len(ids) == 0 {
			return nil, nil
		}
	}
	return ids, nil
}

// pace sleeps for the time that n deletions take at CleanRate. It does nothing if no rate is set.
func (d *deleter) pace(n uint32) {
	if d.CleanRate > 0 {
		pause.For(d.ctx, time.Duration(n)*time.Second/time.Duration(d.CleanRate))
	}
}
