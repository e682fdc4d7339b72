package keeper

import (
	"cmp"
	"errors"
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
// An entry leaves the queue when all targets of the map have passed it. A target that is down keeps the entries there until it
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
	// callBytes is the overhead of a call, in bytes of lists, and ownParallel how many targets of a relay get their own lists at a time.
	callBytes, ownParallel = 256, 8
	// ownGrace is how long targets that have finished wait for others.
	ownGrace = time.Second
	// lingerTarget is how much longer the leader waits for more removed files, for each target that has to hear of them.
	lingerTarget = time.Millisecond
)

// purger is the chore that deletes removed files.
type purger struct {
	*term
	targets *Targets
	first   firstCursors // only pass uses it

	mu    sync.Mutex
	busy  map[rfs.TargetID]bool // targets that delete, or whose progress is not stored yet
	ended []purgeRun
}

// A purgeRun is a target's way through one batch. It ended at number to, or failed if that is 0.
type purgeRun struct {
	target  rfs.TargetID
	to      uint64
	returns uint32 // of the target's cursor when the run began
	since   rfs.Epoch
}

// removedFiles are a batch: the inodes of the queue between two cursors.
type removedFiles struct {
	files []state.Purge                  // for targets of the first release, which get those of their pools
	lists []wire.Inodes                  // for all others
	own   map[rfs.TargetID][]wire.Inodes // for single targets, in addition
	last  uint64
}

// pass has each live target that is not busy delete the next batch.
func (p *purger) pass() rest {
	p.recordPurged()
	now := p.State.Summary()
	if now.Purges == 0 {
		return idle
	}
	m, last := now.Map, now.Counters.NextPurge-1
	cursors, calls := p.State.PurgeCursors(), purgeRelays
	if !m.Has(placement.Version2) {
		cursors, calls = p.first.now(m, cursors), len(cursors) // each hears for itself
	}
	more, ready := false, map[uint64][]purgeRun{} // by cursor
	for id, cursor := range cursors {
		if !m.IsUp(id) || cursor.At >= last {
			continue
		}
		more = true
		if at := cursor.At; (len(ready[at]) > 0 || len(ready) < purgeStarts) && p.begin(id) {
			ready[at] = append(ready[at], purgeRun{target: id, returns: cursor.Returns, since: m.Target(id).Since})
		}
	}
	for at, runs := range ready {
		b, err := p.removedAfter(m, at, runs)
		if err != nil {
			p.Log.Error("removed files not read", "err", err)
		}
		if err != nil || b == nil {
			p.end(runs)
			continue
		}
		for some := range slices.Chunk(runs, min((len(runs)+calls-1)/calls, wire.MaxRelay)) {
			p.runs.Go(func() { p.purgeOn(m, some, b) })
		}
	}
	if more {
		return rest{least: linger + time.Duration(m.UpTargets())*lingerTarget}
	}
	return idle
}

// begin reports whether a target is idle, and makes it busy.
func (p *purger) begin(id rfs.TargetID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.busy[id] {
		return false
	}
	p.busy[id] = true
	return true
}

func (p *purger) end(runs []purgeRun) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.ended = append(p.ended, runs...)
}

// recordPurged stores the cursors of the targets that have come to the end of a batch, and has the queue shrink.
func (p *purger) recordPurged() {
	p.mu.Lock()
	ended := p.ended
	p.ended = nil
	p.mu.Unlock()
	op := &metapb.Purged{}
	for _, run := range ended {
		if run.to > 0 {
			op.Cursors = append(op.Cursors, &metapb.Cursor{Target: run.target[:], Seq: run.to, Returns: run.returns})
			p.first[run.target] = firstCursor{run.to, run.since}
		}
	}
	if m := p.State.Map(); !m.Has(placement.Version2) {
		op.Cursors = p.first.toStore(m, p.State.PurgeCursors())
	}
	for len(op.Cursors) > 0 || p.State.HasPurged() {
		if p.execute(&metapb.Command{Op: &metapb.Command_Purged{Purged: op}}) != nil {
			break // the leadership is about to end
		}
		op = &metapb.Purged{}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, run := range ended {
		delete(p.busy, run.target)
	}
}

// removedAfter reads the batch after the cursor of some targets. It returns nil while bytes of files that a dead client never reported may still arrive.
func (p *purger) removedAfter(m *placement.Map, at uint64, runs []purgeRun) (b *removedFiles, err error) {
	b = new(removedFiles)
	if !m.Has(placement.Version2) {
		b.files, b.last, err = p.State.Queued(at, firstBatch)
		return b, err
	}
	files, last, err := p.State.Queued(at, purgeBatch)
	unreported := slices.ContainsFunc(files, func(f state.Purge) bool { return f.Layout.K == 0 })
	if unreported && !p.targets.Fenced() {
		return nil, err
	}
	b.last = last
	b.divide(p.State.Map(), files, runs) // a map that is older than the files could lack a target which their slots had got by then
	return b, err
}

// divide divides the files into lists for all targets and lists for single ones.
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
func (p *purger) purgeOn(m *placement.Map, runs []purgeRun, b *removedFiles) {
	var ids []rfs.TargetID
	for _, run := range runs {
		ids = append(ids, run.target)
	}
	var err error
	if m.Has(placement.Version2) {
		ids, err = p.relay(m, ids, b)
	} else if err = errors.Join(p.deleteSingly(m, ids[0], b), p.sync(m, ids[0])); err != nil {
		ids = nil
	}
	heard := func(run purgeRun) bool { return slices.Contains(ids, run.target) }
	p.retryLater(slices.DeleteFunc(slices.Clone(runs), heard), err)
	p.purgeOwn(m, slices.DeleteFunc(slices.Clone(runs), func(run purgeRun) bool { return !heard(run) }), b)
}

func (p *purger) retryLater(failed []purgeRun, err error) {
	if len(failed) == 0 {
		return
	}
	p.Log.Debug("shards not deleted yet", "targets", len(failed), "first", failed[0].target, "err", err)
	p.runs.Go(func() {
		pause.For(p.ctx, retryAfter)
		p.end(failed)
	})
}

// purgeOwn has each of some targets durably delete the files of its own list. The targets that finish within ownGrace move their cursors
// together, so that they share the next batch.
func (p *purger) purgeOwn(m *placement.Map, runs []purgeRun, b *removedFiles) {
	var mu sync.Mutex
	var done []purgeRun
	end := func() {
		mu.Lock()
		defer mu.Unlock()
		p.end(done)
		done = nil
	}
	began := time.Now()
	grace := time.AfterFunc(ownGrace, end)
	_ = parallel.Each(runs, ownParallel, func(run purgeRun) error {
		if err := p.tell(m, run.target, b.own[run.target]); err != nil {
			p.retryLater([]purgeRun{run}, err)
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
func (p *purger) tell(m *placement.Map, id rfs.TargetID, lists []wire.Inodes) error {
	found := uint32(0)
	for i, l := range lists {
		r := wire.InodeRequest{Inodes: l}
		if i == len(lists)-1 {
			r.Flags = wire.FlagDurable
		}
		if err := p.askInodes(m, id, wire.OpPurge, r, func(rep *wire.InodeReply) { found += rep.Count }); err != nil {
			return err
		}
	}
	p.pace(found)
	return nil
}

// relay has the first target pass the shared lists of a batch on to the others. It returns the targets that have durably deleted these files.
func (p *purger) relay(m *placement.Map, ids []rfs.TargetID, b *removedFiles) ([]rfs.TargetID, error) {
	for i, l := range b.lists {
		r := wire.Relay{Common: wire.Common{Target: ids[0]}, Targets: ids, Inodes: l}
		if i == len(b.lists)-1 {
			r.Flags = wire.FlagDurable
		}
		rep, err := p.call(m, ids[0], wire.OpRelay, wire.AppendRelay(nil, &r))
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
		p.pace(most)
		if ids = finished; len(ids) == 0 {
			return nil, nil
		}
	}
	return ids, nil
}

// pace waits for as long as n files take at CleanRate. Without a rate it does not wait.
func (p *purger) pace(n uint32) {
	if p.CleanRate > 0 {
		pause.For(p.ctx, time.Duration(n)*time.Second/time.Duration(p.CleanRate))
	}
}

// deleteSingly has a target of the first release delete the files of its pools, one by one.
func (p *purger) deleteSingly(m *placement.Map, id rfs.TargetID, b *removedFiles) error {
	began := time.Now()
	pools := map[rfs.PoolID]bool{}
	for i := range m.Pools {
		pools[m.Pools[i].ID] = slices.ContainsFunc(m.Pools[i].Slots, func(s placement.Slot) bool { return s.Names(id) })
	}
	mine := slices.DeleteFunc(slices.Clone(b.files), func(f state.Purge) bool { return !pools[f.Layout.Pool] })
	err := parallel.Each(mine, firstParallel, func(f state.Purge) error {
		_, err := p.call(m, id, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: id, Key: rfs.ShardKey{Inode: f.Inode}, Pool: f.Layout.Pool}))
		return err
	})
	pause.For(p.ctx, time.Duration(len(mine))*time.Second/time.Duration(cmp.Or(p.CleanRate, firstRate))-time.Since(began))
	return err
}
