package replica

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
	"rfs/transport/wire"
)

// loop owns Raft until the replica is closed or the disk fails.
func (r *Replica) loop() {
	ticker := time.NewTicker(r.opts.Tick)
	defer ticker.Stop()
	defer r.ended()
	defer r.stopped()
	defer r.failure.recoverPanic()
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-ticker.C:
			if r.raft != nil && !r.gone.Load() {
				r.raft.Tick()
				if r.unled++; r.leading {
					r.unled = 0
				}
			}
		case d := <-r.inbox:
			r.stepDelivery(d)
		case p := <-r.proposals:
			r.propose(p)
		case q := <-r.reads:
			r.toRead = append(r.toRead, q)
		case f := <-r.calls:
			f()
		case <-r.failure.happened:
			return
		}
		if r.raft != nil {
			r.drainInbox()
			r.askReads()
			r.turn()
		}
		r.answerDeliveries()
		if r.err != nil {
			r.log.Error("metadata replica stopped", "replica", r.ID(), "dir", r.opts.Dir, "err", r.err)
			return
		}
	}
}

// turn carries out everything that Raft has made ready.
func (r *Replica) turn() {
	for r.err == nil && r.raft.HasReady() {
		if err := r.ready(); err != nil {
			r.err = fmt.Errorf("metadata replica %d in %s stopped: %w", r.ID(), r.opts.Dir, err)
		}
	}
	clear(r.alive)
}

// drainInbox takes in the messages and reads that have arrived meanwhile, so that one turn serves them all.
func (r *Replica) drainInbox() {
	for range 256 {
		select {
		case d := <-r.inbox:
			r.stepDelivery(d)
		case q := <-r.reads:
			r.toRead = append(r.toRead, q)
		default:
			return
		}
	}
}

func (r *Replica) stepDelivery(d *delivery) {
	if d.back != nil {
		r.unanswered = append(r.unanswered, d)
	}
	for _, m := range d.msgs {
		r.step(m)
	}
}

// willAnswer reports whether another replica's request gets its answer at the end of this turn.
func (r *Replica) willAnswer(id uint64) bool {
	return slices.ContainsFunc(r.unanswered, func(d *delivery) bool { return d.from == id })
}

// answerDeliveries answers the deliveries of the turn.
func (r *Replica) answerDeliveries() {
	for _, d := range r.unanswered {
		var msgs [][]byte
		if l := r.links.get(d.from); l != nil {
			msgs = l.dequeue(answerBytes, 0)
			l.rouse()
		}
		d.back <- msgs
	}
	clear(r.unanswered)
	r.unanswered = r.unanswered[:0]
}

func (r *Replica) step(m *raftpb.Message) {
	if r.raft == nil || r.tooEarly(m) || r.lacksEntries(m) {
		return
	}
	if m.GetType() == raftpb.MsgHeartbeatResp {
		r.alive[m.GetFrom()] = true
	}
	if err := r.raft.Step(m); err != nil && !errors.Is(err, raft.ErrStepPeerNotFound) {
		r.log.Debug("raft message not taken", "type", m.GetType(), "from", m.GetFrom(), "err", err)
	}
	if m.GetFrom() == r.soft.Load().leader {
		r.unled = 0
	}
}

// proposeBytes bounds the bytes of one proposal to Raft.
const proposeBytes = 1 << 20

// propose proposes p together with the other proposals that wait. A command that was sent twice is proposed once, and
// both requests get its answer.
func (r *Replica) propose(p *proposal) {
	m := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(r.ID())}
	var batch []*proposal
	for size := 0; p != nil; {
		if _, under := r.waiting[p.key]; under {
			r.waiting[p.key] = append(r.waiting[p.key], p)
		} else {
			r.waiting[p.key] = []*proposal{p}
			for _, data := range p.data {
				m.Entries = append(m.Entries, &raftpb.Entry{Data: data})
				size += len(data)
			}
			batch = append(batch, p)
		}
		p = nil
		if size < proposeBytes && len(batch) < cap(r.proposals) {
			select {
			case p = <-r.proposals:
			default:
			}
		}
	}
	r.stats.proposals.Add(uint64(len(batch)))
	if len(batch) == 0 {
		return
	}
	err := raft.ErrProposalDropped
	if r.raft != nil && r.leading {
		err = r.raft.Step(m)
	}
	if err == nil {
		return
	}
	for _, p := range batch {
		for _, w := range r.waiting[p.key] {
			w.done <- r.notLeader()
		}
		delete(r.waiting, p.key)
	}
}

// maxConfirms bounds the ReadIndex requests under way. Reads that arrive meanwhile share the next request.
const maxConfirms = 4

func (r *Replica) askReads() {
	if len(r.toRead) == 0 {
		return
	}
	if !r.leading {
		answerReads(r.toRead, wire.StatusNotLeader)
		r.toRead = nil
		return
	}
	if len(r.confirm) >= maxConfirms {
		return
	}
	r.confirms++
	r.confirm[r.confirms] = &confirmation{time.Now(), r.toRead}
	r.toRead = nil
	r.raft.ReadIndex(binary.BigEndian.AppendUint64(nil, r.confirms))
}

func answerReads(qs []*readRequest, st wire.Status) {
	for _, q := range qs {
		q.done <- st
	}
}

// beforeSync reports whether a message may leave before the disk has the entries and the hard state.
func beforeSync(m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MsgAppResp, raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
		return false
	}
	return true
}

// canWait reports whether a message only tells a follower what is committed. The next append or heartbeat tells the
// same, which saves a message for each follower and commit. There are two exceptions. When members change, the members
// that leave must hear of it before they are cut off. And an empty append after a heartbeat's answer asks how far the
// follower's log is: if the answer to the last entries was lost, nothing else asks, and they would never be committed.
func (r *Replica) canWait(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgApp && len(m.Entries) == 0 && len(r.confs) == 0 && !r.alive[m.GetTo()]
}

// ready carries out one Ready: see Replica for the order.
func (r *Replica) ready() error {
	rd := r.raft.Ready()
	r.follow(rd.SoftState)
	for _, m := range rd.Messages {
		if beforeSync(m) && !r.canWait(m) {
			r.send(m)
		}
	}
	if err := r.persist(&rd); err != nil {
		return err
	}
	for _, m := range rd.Messages {
		if !beforeSync(m) {
			r.send(m)
		}
	}
	r.closeSnapshots()
	if err := r.apply(rd.CommittedEntries); err != nil {
		return err
	}
	for _, rs := range rd.ReadStates {
		id := binary.BigEndian.Uint64(rs.RequestCtx)
		c := r.confirm[id]
		if c == nil {
			continue
		}
		delete(r.confirm, id)
		for _, q := range c.reads {
			q.index = rs.Index
			r.covered = append(r.covered, q)
		}
		r.lease.extend(c.asked, r.opts.Tick)
	}
	r.releaseReads()
	r.raft.Advance(rd)
	r.publish()
	return r.compact()
}

func (r *Replica) releaseReads() {
	r.covered = slices.DeleteFunc(r.covered, func(q *readRequest) bool {
		if q.index > r.applied.Index {
			return false
		}
		q.done <- wire.StatusOK
		return true
	})
}

// publish updates the softState.
func (r *Replica) publish() {
	b := r.raft.BasicStatus()
	r.soft.Store(&softState{role: b.RaftState, leader: b.Lead, term: b.HardState.GetTerm(), commit: b.HardState.GetCommit()})
}

// follow notes changes of leadership. A leader begins to serve when it has
// applied the first entry of its term: see apply.
func (r *Replica) follow(s *raft.SoftState) {
	if s == nil {
		return
	}
	leads := s.RaftState == raft.StateLeader
	if leads != r.leading {
		r.leading = leads
		r.stats.elections.Add(1)
		if !leads {
			r.resign()
		}
	}
	b := r.raft.BasicStatus()
	r.log.Info("metadata leader", "replica", r.ID(), "leader", s.Lead, "term", b.HardState.GetTerm(),
		"unled", time.Duration(r.unled)*r.opts.Tick)
}

// resign ends the leadership, and answers all requests that wait for it.
func (r *Replica) resign() {
	if l := r.lead.Swap(nil); l != nil {
		l.end()
	}
	r.lease.end()
	r.lease.over = false
	for k, ps := range r.waiting {
		for _, p := range ps {
			p.done <- r.notLeader()
		}
		delete(r.waiting, k)
	}
	for k, c := range r.confirm {
		answerReads(c.reads, wire.StatusNotLeader)
		delete(r.confirm, k)
	}
	answerReads(r.covered, wire.StatusNotLeader)
	r.covered = nil
	for k, c := range r.confs {
		c <- errNotLeader
		delete(r.confs, k)
	}
}

var errNotLeader = errors.New("this replica does not lead any more")

// ended is the loop's last act.
func (r *Replica) ended() {
	r.leading = false
	r.resign()
	answerReads(r.toRead, wire.StatusNotLeader)
	r.soft.Store(&softState{})
	for _, s := range r.snapshots {
		s.Close()
	}
	r.stop()
	close(r.done)
}

// persist writes entries and hard state, or installs a snapshot, durably.
func (r *Replica) persist(rd *raft.Ready) error {
	if len(rd.Entries) == 0 && rd.HardState == nil && raft.IsEmptySnap(rd.Snapshot) {
		return nil
	}
	b := r.db.NewBatch()
	defer b.Close()
	if !raft.IsEmptySnap(rd.Snapshot) {
		if err := r.install(b, rd.Snapshot); err != nil {
			return err
		}
	}
	if err := r.rlog.append(b, rd.Entries); err != nil {
		return err
	}
	if rd.HardState != nil {
		if err := r.rlog.putHard(b, rd.HardState); err != nil {
			return err
		}
	}
	if !rd.MustSync && raft.IsEmptySnap(rd.Snapshot) {
		return b.Commit(pebble.NoSync)
	}
	began := time.Now()
	if err := b.Commit(pebble.Sync); err != nil {
		return err
	}
	took := time.Since(began)
	r.stats.synced(took)
	if r.opts.OnFsync != nil {
		r.opts.OnFsync(took)
	}
	if !raft.IsEmptySnap(rd.Snapshot) {
		return r.installed()
	}
	return nil
}

// answered is an applied command with its answer.
type answered struct {
	key state.RequestID
	rep *metapb.Response
}

// applyChanges bounds the changes of a batch, if one command has not more. Reads wait for the whole batch. Most changes write some
// five keys.
const applyChanges = 64

// committed is an entry with its command, or nil if it has none.
type committed struct {
	*raftpb.Entry
	cmd *metapb.Command
}

// changes returns about how many changes of names or files the command makes.
func (c *committed) changes() int {
	return max(1, len(c.cmd.GetBatch().GetCommands()), len(c.cmd.GetClose().GetFiles()), len(c.GetData())>>10)
}

// apply applies committed entries, batch by batch.
func (r *Replica) apply(ents []*raftpb.Entry) error {
	var batch []committed
	n := 0
	for _, e := range ents {
		c, err := r.decode(e)
		if err != nil {
			return err
		}
		if n += c.changes(); n > applyChanges && len(batch) > 0 {
			if err := r.applyBatch(batch); err != nil {
				return err
			}
			batch, n = batch[:0], c.changes()
		}
		batch = append(batch, c)
	}
	if len(batch) == 0 {
		return nil
	}
	return r.applyBatch(batch)
}

func (r *Replica) decode(e *raftpb.Entry) (committed, error) {
	if e.GetType() != raftpb.EntryNormal || len(e.GetData()) == 0 { // the first entry of a leader is empty
		return committed{Entry: e}, nil
	}
	cmd, err := decodeEntry(e.GetData(), r.opts.newest)
	if err != nil && !errors.Is(err, attr.ErrTooOld) { // with ErrTooOld, the replica goes on from here after its upgrade
		err = r.rlog.corrupt("entry %d is not a command: %v", e.GetIndex(), err)
	}
	return committed{e, cmd}, err
}

// applyBatch applies entries in one batch, then answers.
func (r *Replica) applyBatch(ents []committed) error {
	last := ents[len(ents)-1]
	done := make([]answered, 0, len(ents))
	end := func() {}
	if r.opts.applying != nil {
		end = r.opts.applying()
	}
	began := time.Now()
	release, err := r.holdTables()
	if err != nil {
		return err
	}
	defer release()
	for _, e := range ents {
		if e.cmd != nil {
			r.st.Prepare(e.cmd)
		}
	}
	changes, err := r.st.Update(last.GetIndex(), last.GetTerm(), func(t *state.Tx) error {
		for _, e := range ents {
			if e.GetType() != raftpb.EntryNormal {
				if err := r.applyConf(t, e.Entry); err != nil {
					return err
				}
			}
			if e.cmd != nil {
				if rep := r.st.Apply(t, e.GetIndex(), e.cmd); rep != nil {
					done = append(done, answered{state.RequestID{Nonce: e.cmd.GetNonce(), Seq: e.cmd.GetSeq()}, rep})
				}
			}
			if t.Err != nil {
				return t.Err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	r.stats.appliedIn(time.Since(began))
	end()
	r.applied = r.st.Summary()
	if dir := r.st.WantsPlaces(); dir != 0 {
		r.wg.Go(func() { _ = r.st.FindPlaces(r.ctx, dir) }) // without it, names are searched for
	}
	r.stats.applied.Add(uint64(len(ents)))
	r.stats.batches.Add(1)
	if r.leading && r.lead.Load() == nil && last.GetTerm() == r.raft.BasicStatus().HardState.GetTerm() {
		r.lead.Store(r.newLead(last.GetTerm()))
	}
	if l := r.lead.Load(); l != nil {
		l.changed(&changes)
	}
	for _, a := range done {
		for _, p := range r.waiting[a.key] {
			p.done <- a.rep
		}
		delete(r.waiting, a.key)
	}
	return nil
}

// holdTables keeps the tables of the store in use until release is called, and another goroutine has let go of them. When a compaction replaces
// tables, their last reader drops them from Pebble's cache, block by block. A batch whose look-up is that reader keeps all others waiting meanwhile.
func (r *Replica) holdTables() (release func(), err error) {
	it, err := r.db.NewIter(&pebble.IterOptions{LowerBound: []byte{0}, UpperBound: []byte{1}})
	return func() { r.wg.Go(func() { _ = it.Close() }) }, err
}
