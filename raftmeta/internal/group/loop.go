package group

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"rfs/raftmeta/metapb"
)

// loopState belongs to the loop.
type loopState struct {
	raft     *raft.RawNode // nil while the replica belongs to no cluster, or is unsure (heal.go)
	rlog     *raftLog
	began    time.Time // when Raft was started
	applied  Applied   // as far as it is written to the store
	leading  bool
	resigned chan struct{}         // closed when the leadership for which Config.Lead was called ends
	unled    int                   // ticks since this replica last led or heard from its leader
	changes  map[uint64]chan error // proposed membership changes, by token
	unread   readQueue
	offer    offer
	stalls   map[uint64]stall // by follower

	// These fields last for one turn of the loop.
	unanswered []*delivery
	alive      map[uint64]bool // replicas that answered a heartbeat
	snapshots  map[uint64]View // the views that Raft asked for, by index
}

// proposal is a command on its way through the log.
type proposal struct {
	id   RequestID
	data [][]byte              // the data of its log entries
	done chan *metapb.Response // capacity 1
}

// A delivery holds the messages of one request from another replica. Messages for that replica are piggybacked on the
// reply.
type delivery struct {
	from uint64
	msgs []*raftpb.Message
	back chan [][]byte // capacity 1; nil: the messages came with an answer
}

// loop owns Raft and the log until the replica is closed or the disk fails. Each turn feeds Raft the messages,
// proposals and reads that have arrived, and then processes its output.
func (g *Group) loop() {
	ticker := time.NewTicker(g.cfg.Tick)
	defer ticker.Stop()
	defer g.ended()
	defer g.failure.recoverPanic()
	for {
		select {
		case <-g.ctx.Done():
			return
		case <-ticker.C:
			if g.raft != nil && g.looked.Load() && !g.gone.Load() {
				g.raft.Tick()
				if g.unled++; g.leading {
					g.unled = 0
				}
			}
			g.offer.tick()
			g.watchFollowers()
			g.watchPipeline()
		case r := <-g.pipe.done:
			g.finish(r)
		case d := <-g.inbox:
			g.stepDelivery(d)
		case p := <-g.proposals:
			g.propose(p)
		case q := <-g.reads:
			g.unread.next = append(g.unread.next, q)
		case f := <-g.calls:
			f()
		case <-g.failure.ctx.Done():
			return
		}
		if g.raft != nil {
			g.drainInbox()
			g.askReads()
			g.turn()
		}
		g.answerDeliveries()
		if g.err != nil {
			return
		}
	}
}

// turn carries out everything that Raft has made ready, and what follows from the runs that are done.
func (g *Group) turn() {
	g.feed() // before a sync holds the loop up
	for again := true; again && g.err == nil; again = g.raft.HasReady() {
		if g.raft.HasReady() {
			g.fail(g.ready())
		}
		g.advance()
	}
	clear(g.alive)
	g.unread.release(g.applied.Index)
	if g.err == nil {
		g.fail(g.compact())
	}
}

// drainInbox takes in the messages, reads and runs that have arrived meanwhile, so that one turn serves them all.
func (g *Group) drainInbox() {
	for range 256 {
		select {
		case d := <-g.inbox:
			g.stepDelivery(d)
		case q := <-g.reads:
			g.unread.next = append(g.unread.next, q)
		case r := <-g.pipe.done:
			g.finish(r)
		default:
			return
		}
	}
}

func (g *Group) stepDelivery(d *delivery) {
	if d.back != nil {
		g.unanswered = append(g.unanswered, d)
	}
	for _, m := range d.msgs {
		g.step(m)
	}
}

// willAnswer reports whether this turn has yet to reply to a request from the given replica.
func (g *Group) willAnswer(id uint64) bool {
	return slices.ContainsFunc(g.unanswered, func(d *delivery) bool { return d.from == id })
}

func (g *Group) answerDeliveries() {
	for _, d := range g.unanswered {
		var msgs [][]byte
		if p := g.peers.get(d.from); p != nil {
			msgs = p.dequeue(answerBytes, 0)
			p.rouse()
		}
		d.back <- msgs
	}
	clear(g.unanswered)
	g.unanswered = g.unanswered[:0]
}

func (g *Group) step(m *raftpb.Message) {
	if g.raft == nil || !g.looked.Load() || g.tooEarly(m) || g.breaksPromise(m) || g.contradicts(m) {
		return
	}
	if m.GetType() == raftpb.MsgHeartbeatResp {
		g.alive[m.GetFrom()] = true
	}
	if err := g.raft.Step(m); err != nil && !errors.Is(err, raft.ErrStepPeerNotFound) {
		g.log.Debug("raft message not taken", "type", m.GetType(), "from", m.GetFrom(), "err", err)
	}
	if m.GetFrom() == g.soft.Load().leader {
		g.unled = 0
	}
}

// proposeBytes bounds the bytes of one proposal to Raft.
const proposeBytes = 1 << 20

// propose proposes p together with the other proposals that wait. A command that was sent twice is proposed once, and
// both requests get its answer.
func (g *Group) propose(p *proposal) {
	m := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(g.ID())}
	var batch []*proposal
	for size := 0; p != nil; {
		if g.waiting.add(p) {
			for _, data := range p.data {
				m.Entries = append(m.Entries, &raftpb.Entry{Data: data})
				size += len(data)
			}
			batch = append(batch, p)
		}
		p = nil
		if size < proposeBytes && len(batch) < cap(g.proposals) {
			select {
			case p = <-g.proposals:
			default:
			}
		}
	}
	g.counts.proposals.Add(uint64(len(batch)))
	if len(batch) == 0 || g.leading && g.raft.Step(m) == nil {
		return
	}
	for _, p := range batch {
		g.waiting.answer(Answer{p.id, g.NotLeader()})
	}
}

// canWait reports whether a message can be skipped because it only tells a follower the commit index. The next append
// or heartbeat carries that index too, so skipping saves one message per follower and commit. There are three
// exceptions. Reads on followers wait for the commit index. During a membership change, departing members must learn
// of it before they are disconnected. And an empty append after a heartbeat response probes the follower's log: if the
// acknowledgement of the last entries was lost, nothing else would ask again, and they would never be committed.
func (g *Group) canWait(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp && len(m.Entries) == 0 && len(g.changes) == 0 && !g.alive[m.GetTo()] && !g.progress.followersRead()
}

// ready carries out one Ready:
//
//  1. send appends and heartbeats (a leader may do so before its own disk has the entries: Raft thesis, 10.2.1)
//  2. write entries and hard state, and sync them, all in one Pebble batch
//  3. send the messages that promise durability: append and vote responses
//  4. queue the committed entries for the pipeline (apply.go)
//
// A leader takes step 4 before step 2, so that it applies entries while it syncs later ones.
//
// The loop itself waits for the sync. So the proposals that arrive meanwhile share the next sync, and a leader whose
// disk hangs or is full sends no heartbeats, and is replaced.
func (g *Group) ready() error {
	rd := g.raft.Ready()
	g.follow(rd.SoftState)
	if rd.HardState != nil {
		g.progress.told.Store(rd.HardState.GetCommit())
	}
	// A removed replica may be emptied as soon as anybody hears of it. This one must not need its vote after a crash.
	if slices.ContainsFunc(rd.CommittedEntries, func(e *raftpb.Entry) bool { return e.GetType() != raftpb.EntryNormal }) {
		if err := g.persistCommit(rd.CommittedEntries, true); err != nil {
			return err
		}
	}
	var promises []*raftpb.Message
	for _, m := range rd.Messages {
		switch {
		case m.GetTo() == raft.LocalAppendThread:
			promises = m.GetResponses()
		case m.GetTo() != raft.LocalApplyThread && !g.canWait(m) && !g.breaksPromise(m):
			g.send(m)
		}
	}
	if err := g.applyEarly(&rd); err != nil {
		return err
	}
	if err := g.persist(&rd); err != nil {
		return err
	}
	g.closeSnapshots() // the steps below may open views for the next Ready
	for _, m := range promises {
		if m.GetTo() == g.ID() {
			_ = g.raft.Step(m) // it fails only if this replica is no longer a member
		} else {
			g.send(m)
		}
	}
	g.answerDeliveries()
	g.enqueue(rd.CommittedEntries)
	g.confirmReads(rd.ReadStates)
	g.publish()
	return nil
}

// applyEarly moves a leader's committed entries from rd into the pipeline, if rd needs a sync. Raft hands out only
// entries that this replica has synced. As on the normal path, the commit index is written before the state.
func (g *Group) applyEarly(rd *raft.Ready) error {
	if !g.serves.Load() || !rd.MustSync || len(rd.CommittedEntries) == 0 {
		return nil
	}
	if err := g.persistCommit(rd.CommittedEntries, false); err != nil {
		return err
	}
	g.enqueue(rd.CommittedEntries)
	rd.CommittedEntries = nil
	g.feed()
	return nil
}

// persistCommit raises the stored commit index to the last of some entries.
func (g *Group) persistCommit(entries []*raftpb.Entry, sync bool) error {
	last, old := entries[len(entries)-1].GetIndex(), g.rlog.hard
	if old.GetCommit() >= last && !sync {
		return nil
	}
	hard := &raftpb.HardState{Term: old.Term, Vote: old.Vote, Commit: new(max(last, old.GetCommit()))}
	return g.persist(&raft.Ready{HardState: hard, MustSync: sync})
}

func (g *Group) publish() {
	b := g.raft.BasicStatus()
	g.soft.Store(&softState{role: b.RaftState, leader: b.Lead, term: b.HardState.GetTerm(), commit: b.HardState.GetCommit()})
}

// follow notes changes of leadership. A leader begins to serve when it has
// applied the first entry of its term: see applyInLoop.
func (g *Group) follow(s *raft.SoftState) {
	if s == nil {
		return
	}
	leads := s.RaftState == raft.StateLeader
	if leads != g.leading {
		g.leading = leads
		g.counts.elections.Add(1)
		if !leads {
			g.resign()
		}
	}
	b := g.raft.BasicStatus()
	g.log.Info("metadata leader", "replica", g.ID(), "leader", s.Lead, "term", b.HardState.GetTerm(),
		"unled", time.Duration(g.unled)*g.cfg.Tick)
}

// resign ends the leadership, and answers all requests that wait for it.
func (g *Group) resign() {
	if g.serves.Swap(false) {
		g.cfg.Resign()
		close(g.resigned)
	}
	g.lease.end()
	g.lease.over = false
	g.waiting.refuse(g.NotLeader)
	g.unread.refuse()
	for k, c := range g.changes {
		c <- errNotLeader
		delete(g.changes, k)
	}
}

var errNotLeader = errors.New("this replica does not lead any more")

// ended cleans up when the loop exits.
func (g *Group) ended() {
	// Raft panics with the errors of its log, so failure also has those of reads.
	if err := cmp.Or(g.failure.load(), g.err); errors.Is(err, ErrDamaged) {
		g.noteDamage(err)
	}
	if damage := g.healing.damage.Load(); damage != nil && (g.Halted() || isDamage(cmp.Or(g.failure.load(), g.err))) {
		g.err = *damage
	} else if err := g.failure.load(); err != nil {
		g.err = fmt.Errorf("metadata replica %d stopped: its store in %s cannot be written: %w; see to the disk, then restart rfsd", g.ID(), g.cfg.Dir, err)
	}
	if g.err != nil {
		g.log.Error("metadata replica stopped", "replica", g.ID(), "dir", g.cfg.Dir, "err", g.err)
	}
	g.leading = false
	g.resign()
	g.soft.Store(&softState{})
	g.closeSnapshots()
	g.offer.close()
	g.stop()
	close(g.done)
}

// persist writes entries and hard state, or installs a snapshot, durably.
func (g *Group) persist(rd *raft.Ready) error {
	if len(rd.Entries) == 0 && rd.HardState == nil && raft.IsEmptySnap(rd.Snapshot) {
		return nil
	}
	b := g.db.NewBatch()
	defer b.Close()
	if !raft.IsEmptySnap(rd.Snapshot) {
		if err := g.install(b, rd.Snapshot); err != nil {
			return err
		}
	}
	if err := g.rlog.append(b, rd.Entries); err != nil {
		return err
	}
	if rd.HardState != nil {
		g.rlog.hard = rd.HardState
		if err := putHard(b, rd.HardState); err != nil {
			return err
		}
	}
	if !rd.MustSync && raft.IsEmptySnap(rd.Snapshot) {
		return g.commit(b)
	}
	began := time.Now()
	if err := g.failure.guard(func() error { return g.db.ApplyNoSyncWait(b, pebble.Sync) }); err != nil {
		return err
	}
	if err := b.SyncWait(); err != nil { // the writer goes on meanwhile
		g.failure.set(err)
		return err
	}
	g.witness.change(g.testify)
	_ = g.witness.write(0, witnessUsed) // a witness may be behind
	took := time.Since(began)
	g.counts.synced(took)
	if g.cfg.OnFsync != nil {
		g.cfg.OnFsync(took)
	}
	if !raft.IsEmptySnap(rd.Snapshot) {
		return g.installed()
	}
	return nil
}
