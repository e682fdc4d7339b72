package group

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"rfs/raftmeta/attr"
)

// Committed entries pass through a pipeline, so that the loop goes on while they are applied:
//
//	loop       cuts the backlog into runs
//	prepare    decodes a run, and reads its keys from the disk; a goroutine for each run
//	applier    Machine.Apply, in batches; answers the commands
//	writer     Machine.Write, for all batches that wait
//	loop       tells Raft, and may then drop the entries from the log
//
// A short run that finds the pipeline empty is prepared and written by the applier, because waking more goroutines
// would take longer than the work.
//
// A leader's first entry and a change of the members also change the loop's own state. The loop applies these itself,
// once the pipeline is empty. It calls the machine at no other time, since the machine may be locked.

const (
	// A run ends when it has runBytes. One with less than shortRun is short.
	runBytes, shortRun = 8 << 10, 1 << 10
	// maxRuns bounds the runs in the pipeline. They must keep the applier busy while the loop syncs the log.
	maxRuns = 64
	// applyChanges bounds the changes of a batch, unless one command has more. Reads wait for the whole batch. Most
	// changes write about five keys.
	applyChanges = 64
	// A follower slows the leader's appends down while more than lagBytes of committed entries are not applied.
	lagBytes = 4 << 20
	// stuckTicks is how long a run may take before the replica counts as stuck.
	stuckTicks = 10 * electionTicks
)

// pipeline connects the loop with the applier and the writer.
type pipeline struct {
	toApply chan *run // toApply and done have room for all runs
	toWrite chan *run // nil for each batch, and then their run
	done    chan *run
	lag     atomic.Int64 // bytes in the backlog and the runs

	// These belong to the loop.
	backlog []*raftpb.Entry // committed, and not in a run yet
	runs    int             // in the pipeline
	stuck   int             // ticks since a run was last done, while there were any
}

func newPipeline() *pipeline {
	return &pipeline{toApply: make(chan *run, maxRuns), toWrite: make(chan *run, maxRuns), done: make(chan *run, maxRuns)}
}

// A run is a series of committed entries on its way through the pipeline.
type run struct {
	raw      []*raftpb.Entry
	bytes    int
	prepared chan struct{} // closed when batches is set; nil: the applier does all the work
	batches  [][]Entry
	applied  *Applied // the state after the run
	err      error
}

// enqueue adds committed entries to the backlog. The store already has a commit index that covers them.
func (g *Group) enqueue(ents []*raftpb.Entry) {
	for _, e := range ents {
		g.pipe.lag.Add(int64(len(e.GetData())))
	}
	g.pipe.backlog = append(g.pipe.backlog, ents...)
}

func isCommand(e *raftpb.Entry) bool {
	return e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0
}

// feed moves the commands at the head of the backlog into the pipeline.
func (g *Group) feed() {
	p := g.pipe
	for g.err == nil && !g.offer.wanted && p.runs < maxRuns && len(p.backlog) > 0 && isCommand(p.backlog[0]) {
		r := p.cut()
		if p.runs > 1 || r.bytes >= shortRun {
			r.prepared = make(chan struct{})
			g.wg.Go(func() {
				defer g.failure.recoverPanic()
				g.prepare(r)
				close(r.prepared)
			})
		}
		p.toApply <- r
	}
}

// cut takes the next run from the backlog: some commands, or one other entry.
func (p *pipeline) cut() *run {
	n, bytes := 1, len(p.backlog[0].GetData())
	for ; n < len(p.backlog) && bytes < runBytes && isCommand(p.backlog[0]) && isCommand(p.backlog[n]); n++ {
		bytes += len(p.backlog[n].GetData())
	}
	r := &run{raw: p.backlog[:n:n], bytes: bytes}
	if p.backlog = p.backlog[n:]; len(p.backlog) == 0 {
		p.backlog = nil
	}
	p.runs++
	return r
}

// advance does the work that has waited for an empty pipeline, and then feeds it.
func (g *Group) advance() {
	p := g.pipe
	for g.err == nil && p.runs == 0 && len(p.backlog) > 0 && !isCommand(p.backlog[0]) {
		g.applyInLoop(p.cut())
	}
	if g.offer.wanted && p.runs == 0 {
		g.makeOffer()
	}
	g.feed()
}

// applyInLoop applies a leader's first entry, the empty entry of a scrub, or a change of the members.
func (g *Group) applyInLoop(r *run) {
	g.offer.close() // a snapshot must have the present members
	raw := r.raw[0]
	e := Entry{Index: raw.GetIndex(), Term: raw.GetTerm()}
	if raw.GetType() != raftpb.EntryNormal {
		e.Change, r.err = g.applyChange(raw)
	}
	isScrub := raw.GetType() == raftpb.EntryNormal && e.Term == g.applied.Term
	r.batches = [][]Entry{{e}}
	g.applyAndWrite(r)
	if g.finish(r); g.err != nil {
		return
	}
	if g.leading && !g.serves.Load() && e.Term == g.raft.BasicStatus().HardState.GetTerm() {
		g.resigned = make(chan struct{})
		g.serves.Store(true)
		g.cfg.Lead(e.Term)
	}
	if isScrub {
		g.beginDigest()
	}
	if e.Change != nil {
		g.changeApplied(e.Change)
	}
}

// prepare decodes the entries of a run into batches.
func (g *Group) prepare(r *run) {
	all := make([]Entry, 0, len(r.raw))
	from, sum := 0, 0
	for i, raw := range r.raw {
		e, changes, err := decode(g.machine, g.rlog, raw)
		if r.err = err; err != nil {
			return
		}
		if sum += changes; sum > applyChanges && i > from {
			r.batches, from, sum = append(r.batches, all[from:]), i, changes
		}
		all = append(all, e)
	}
	r.batches = append(r.batches, all[from:])
	g.machine.Prefetch(all)
}

// decode converts a raw log entry, and decodes its command if it has one. It also estimates how many changes the entry
// makes.
func decode(m Machine, l *raftLog, raw *raftpb.Entry) (e Entry, changes int, err error) {
	e = Entry{Index: raw.GetIndex(), Term: raw.GetTerm()}
	if !isCommand(raw) {
		return e, 1, nil
	}
	e.Command, changes, err = m.Decode(raw.GetData())
	if err != nil && !errors.Is(err, attr.ErrTooOld) {
		err = l.corrupt("entry %d is not a command: %v", e.Index, err)
	}
	return e, changes, err
}

// applier applies runs until the replica stops, or one of them fails.
func (g *Group) applier() {
	defer close(g.pipe.toWrite)
	defer g.failure.recoverPanic()
	for {
		select {
		case r := <-g.pipe.toApply:
			if !g.applyRun(r) {
				return
			}
		case <-g.ctx.Done():
			return
		}
	}
}

// applyRun applies a run and passes it on. It reports whether the applier may continue.
func (g *Group) applyRun(r *run) bool {
	if r.prepared == nil {
		g.prepare(r)
		g.applyAndWrite(r)
		g.pipe.done <- r
		return r.err == nil
	}
	select {
	case <-r.prepared:
	case <-g.ctx.Done():
		return false
	}
	for i := 0; r.err == nil && i < len(r.batches); i++ {
		r.applied, r.err = g.applyBatch(r.batches[i], func() { g.passOn(nil) })
	}
	g.passOn(r)
	return r.err == nil
}

// passOn tells the writer of a batch or a run. If the queue is full and the store has failed, the writer may have ended.
// If it has not, it calls Write again anyway.
func (g *Group) passOn(r *run) {
	select {
	case g.pipe.toWrite <- r:
		return
	default:
	}
	select {
	case g.pipe.toWrite <- r:
	case <-g.failure.ctx.Done():
	}
}

// applyAndWrite applies a run while the writer has nothing to do.
func (g *Group) applyAndWrite(r *run) {
	for i := 0; r.err == nil && i < len(r.batches); i++ {
		var err error
		r.applied, r.err = g.applyBatch(r.batches[i], func() { err = g.machine.Write(g.commit) })
		r.err = errors.Join(r.err, err)
	}
}

// applyBatch applies entries in one batch, then answers. The answers need not wait for the writer, because the log has
// the commands, and reads see their changes.
func (g *Group) applyBatch(batch []Entry, staged func()) (*Applied, error) {
	answers, err := g.machine.Apply(batch, staged)
	if err != nil {
		return nil, err
	}
	now := g.noteApplied()
	g.waiting.answer(answers...)
	return now, nil
}

// noteApplied publishes the machine's position to other goroutines, and returns it.
func (g *Group) noteApplied() *Applied {
	now := g.machine.Applied()
	g.latest.Store(&now)
	g.progress.setApplied(now.Index)
	return &now
}

// writer writes batches to the store. It ends only after the applier's last one, because readers may wait for that.
func (g *Group) writer() {
	defer g.failure.recoverPanic()
	for first := range g.pipe.toWrite {
		runs := []*run{first}
		for range len(g.pipe.toWrite) {
			runs = append(runs, <-g.pipe.toWrite)
		}
		if err := g.machine.Write(g.commit); err != nil {
			g.failure.set(err)
			return
		}
		for _, r := range runs {
			if r != nil {
				g.pipe.done <- r
			}
		}
	}
}

// commit commits a batch without a sync.
func (g *Group) commit(b *pebble.Batch) error {
	return g.failure.guard(func() error { return b.Commit(pebble.NoSync) })
}

// finish takes a run out of the pipeline.
func (g *Group) finish(r *run) {
	p := g.pipe
	p.runs, p.stuck = p.runs-1, 0
	p.lag.Add(-int64(r.bytes))
	if g.fail(r.err); g.err != nil {
		return
	}
	g.applied = *r.applied
	g.fail(g.raft.Step(&raftpb.Message{
		Type: raftpb.MsgStorageApplyResp.Enum(), To: new(g.ID()), From: new(raft.LocalApplyThread), Entries: r.raw,
	}))
}

// fail ends the loop after this turn, unless err is nil.
func (g *Group) fail(err error) {
	if err != nil && g.err == nil {
		g.err = fmt.Errorf("metadata replica %d in %s stopped: %w", g.ID(), g.cfg.Dir, err)
	}
}

// awaitRun holds the loop up until a run is done. It reports false if the replica stops.
func (g *Group) awaitRun() bool {
	select {
	case r := <-g.pipe.done:
		g.finish(r)
		return g.err == nil
	case <-g.ctx.Done():
	case <-g.failure.ctx.Done():
	}
	return false
}

// drain holds the loop up until the backlog and the pipeline are empty. It reports false if the replica stops.
func (g *Group) drain() bool {
	for g.advance(); g.err == nil && g.pipe.runs > 0; g.advance() {
		if !g.awaitRun() {
			return false
		}
	}
	return g.err == nil
}

// watchPipeline is called at each tick. A replica that is stuck, for example in a read from a dying disk, must not
// keep or win the leadership. So its loop falls silent until the pipeline moves again.
func (g *Group) watchPipeline() {
	if g.pipe.runs == 0 {
		return
	}
	if g.pipe.stuck++; g.pipe.stuck >= stuckTicks {
		g.log.Warn("metadata replica cannot apply its log, and pauses until it can: check its disk",
			"replica", g.ID(), "dir", g.cfg.Dir, "for", stuckTicks*g.cfg.Tick)
		g.awaitRun()
	}
}

// awaitLag delays a request to a follower whose state lags far behind its log. Such a follower could win an election,
// and would then serve nobody until it had caught up. The delay is too short to cause an election.
func (g *Group) awaitLag(ctx context.Context) {
	if g.pipe.lag.Load() <= lagBytes || g.soft.Load().role != raft.StateFollower {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, electionTicks/3*g.cfg.Tick)
	defer cancel()
	for g.pipe.lag.Load() > lagBytes && ctx.Err() == nil {
		g.progress.await(ctx, g.progress.applied.Load()+1)
	}
}
