package state

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
	"rfs/transport/wire"
)

// Machine is the state machine. Apply is a pure step: its changes and its answer follow from the state and the command
// alone. It has no clock, no randomness and no goroutine, so that replicas which applied the same commands hold the same
// bytes.
//
// Inodes, entries, attributes and queues are read from Pebble. Small things that are needed all the time (sessions,
// opens, locks, answers, the map) are also held in memory, as a mirror of their keys.
//
// mu: Update holds it while it changes the mirror and commits. Readers of the mirror, or of a few keys, share it. Long
// reads take a View, and need mu only while the Pebble snapshot is made.
type Machine struct {
	db    *pebble.DB
	half  byte
	cache *cache
	// prepared and partial belong to the goroutine that calls Update.
	prepared prepared
	partial  map[RequestID]*metapb.Response // the last answers to Batches that are under way, which askers have encoded

	mu               sync.RWMutex
	index            uint64 // applied
	term             uint64 // of index
	members          Membership
	counters         counters
	cmap             *placement.Map
	mapBytes         []byte
	mapSum           uint32 // CRC32C of mapBytes
	mapHistory       *codec.MapHistory
	sessions         map[rfs.SessionID]*session
	leftovers        map[rfs.SessionID]*session // ended, with files still to be released
	opens            map[rfs.InodeID]map[rfs.SessionID]*open
	locks            map[rfs.InodeID]*lockTable
	waits            map[RequestID]rfs.InodeID // where each wait is
	askers           map[uint64]*asker
	ended            map[uint32]rfs.SessionID // by number, the last maxEnded
	cursors          map[rfs.TargetID]PurgeCursor
	recover          map[rfs.InodeID]rfs.Layout
	jobs             jobs
	lapses           lapses
	accounts         map[rfs.InodeID]*account
	cut              map[rfs.InodeID]int64 // files whose writers may not have heard of truncations, with the size before
	uncounted        map[rfs.InodeID]uncounted
	toCount          []rfs.InodeID // uncounted directories, and some that were
	owners           owners
	purges           uint64 // how many are queued
	sparse           int    // packs that are under half full
	purgedUpTo       uint64 // the queue has no number up to this one any more
	endedDelegations uint64 // how many delegations have ended since the start
	fenceBelow       uint32 // above the number of the last end of a session that did not end itself
}

const (
	// maxEnded is of how many ended sessions the daemons are told when they start.
	maxEnded = 4096
	// maxIdleAskers is of how many askers without a session the answers are kept.
	maxIdleAskers = 4096
	// maxPartial bounds Machine.partial.
	maxPartial = 256
)

// New returns a state machine on a store. It is empty until OpenHalf.
func New(db *pebble.DB) *Machine { return &Machine{db: db, half: HalfA} }

// InitialState writes the state of a new cluster. Replicas of all releases write the same bytes.
func InitialState(b *pebble.Batch, half byte, cluster rfs.UUID, version placement.Version, members []attr.Member, made int64) error {
	ms := Membership{Cluster: cluster, Members: members}
	for _, m := range members {
		ms.Voters = append(ms.Voters, m.ID)
	}
	t := newTx(b, half, nil)
	root := &Inode{Attr: attr.Attr{
		Inode: rfs.RootInode, Mode: attr.TypeDir | 0o755, Nlink: 2, Parent: rfs.RootInode,
		Atime: made, Mtime: made, Ctime: made, Btime: made, Change: attr.InitIndex,
	}}
	t.putNode(root)
	c := counters{NextInode: uint64(rfs.RootInode) + 1, NextSession: 1, NextPurge: 1, nextEnded: 1, Inodes: 1, NextMember: 1, Made: made}
	for _, m := range members {
		c.NextMember = max(c.NextMember, m.ID+1)
	}
	t.set(keyOf(half, kCounter), c.encode())
	t.set(keyOf(half, kMap), codec.EncodeMap(&placement.Map{ClusterID: cluster, Version: version, Epoch: 1}))
	t.putMembers(&ms)
	t.putApplied(attr.InitIndex, attr.InitTerm)
	return t.end()
}

// EmptyState writes the state of a replica that joins a cluster. A snapshot will replace it.
func EmptyState(b *pebble.Batch, half byte, cluster rfs.UUID) error {
	t := newTx(b, half, nil)
	t.putMembers(&Membership{Cluster: cluster})
	t.set(keyOf(half, kCounter), (&counters{}).encode())
	t.set(keyOf(half, kMap), codec.EncodeMap(&placement.Map{}))
	t.putApplied(0, 0)
	return t.end()
}

// begin opens a batch. commit, with mu held throughout, makes its changes the state.
func (s *Machine) begin() *Tx {
	t := newTx(s.db.NewIndexedBatch(), s.half, s.cache)
	t.machine, t.accounts, t.cut, t.owners = s, s.accounts, s.cut, &s.owners
	t.dirty, t.used, t.reserved = map[uint64]struct{}{}, map[rfs.InodeID]struct{}{}, map[reservation]struct{}{}
	return t
}

// commit writes the batch with the applied index in it. It is not synced: the
// log is, and is applied again from the index that is found after a crash.
func (s *Machine) commit(t *Tx, index, term uint64) error {
	defer t.Batch.Close()
	for _, nonce := range slices.Sorted(maps.Keys(t.dirty)) {
		if a := s.askers[nonce]; a != nil {
			t.set(keyOf(s.half, kAsker).u64(nonce), a.encode())
		}
	}
	s.putAccounts(t)
	s.putReserved(t)
	if t.remap {
		s.encodeMap()
		t.set(keyOf(s.half, kMap), s.mapBytes)
	}
	t.set(keyOf(s.half, kCounter), s.counters.encode())
	t.putApplied(index, term)
	if t.end() == nil {
		t.fail(t.Batch.Commit(pebble.NoSync))
	}
	s.index, s.term, s.prepared = index, term, prepared{}
	return t.Err
}

// Apply applies the command of the log entry index, once: a command that was applied before under its (nonce, sequence)
// gets the same answer again.
//
// The changes of a large Batch come in several commands with one sequence number. The stored answer has the results of those that
// were applied, so that a later leader can send all of them again, and the rest is applied. Apply returns nil until the answer is whole.
func (s *Machine) Apply(t *Tx, index uint64, cmd *metapb.Command) *metapb.Response {
	t.index, t.now, t.session = index, cmd.GetTime(), rfs.SessionID(cmd.GetSession())
	if cmd.GetNonce() == 0 {
		return s.step(t, cmd)
	}
	before := s.answered(cmd)
	done, of := len(before.GetBatch()), int(cmd.GetBatch().GetOf())
	switch {
	case before != nil && (before.GetStatus() != 0 || done >= of):
		return before
	case int(cmd.GetBatch().GetAt()) != done: // it was applied before, or waits for one that was refused
		return nil
	}
	if id := rfs.SessionID(cmd.GetSession()); id != 0 && s.sessions[id] == nil {
		return metapb.Refuse(wire.StatusSessionLost, "session %d ended", id)
	}
	if dir := cmp.Or(s.delegatedCommand(t, cmd), s.delegatedLinks(t, cmd)); dir != 0 {
		return &metapb.Response{Delegated: uint64(dir)}
	}
	rep := s.step(t, cmd)
	if attr.ReservedIn(rfs.InodeID(rep.GetDelegated())) != 0 { // the command comes again after the recall
		return rep
	}
	s.remember(t, cmd, rep)
	if done > 0 {
		rep.Batch = append(before.Batch, rep.Batch...)
	}
	delete(s.partial, RequestID{cmd.GetNonce(), cmd.GetSeq()})
	if len(rep.GetBatch()) < of {
		if len(s.partial) >= maxPartial {
			clear(s.partial)
		}
		s.partial[RequestID{cmd.GetNonce(), cmd.GetSeq()}] = rep
		return nil
	}
	return rep
}

// answered returns the answer that the command got before, or nil.
func (s *Machine) answered(cmd *metapb.Command) *metapb.Response {
	a := s.askers[cmd.GetNonce()]
	if a == nil {
		return nil
	}
	if b, ok := a.results[cmd.GetSeq()]; ok {
		if rep := s.partial[RequestID{cmd.GetNonce(), cmd.GetSeq()}]; rep != nil {
			return rep
		}
		rep := new(metapb.Response)
		if err := proto.Unmarshal(b, rep); err != nil {
			return metapb.Refuse(wire.StatusInternal, "the stored answer does not decode: %v", err)
		}
		return rep
	}
	if cmd.GetSeq() < a.low {
		return metapb.Refuse(wire.StatusInvalid, "command %d of %x was answered, and the answer acknowledged", cmd.GetSeq(), cmd.GetNonce())
	}
	return nil
}

// remember stores the answer, or adds it to that of earlier steps, and drops the answers that the asker has acknowledged.
func (s *Machine) remember(t *Tx, cmd *metapb.Command, rep *metapb.Response) {
	nonce := cmd.GetNonce()
	a := s.askers[nonce]
	if a == nil {
		a = &asker{results: map[uint64][]byte{}}
		s.askers[nonce] = a
		s.dropIdleAskers(t)
	}
	if cmd.GetSession() != 0 {
		a.session = rfs.SessionID(cmd.GetSession())
	}
	if ack := min(cmd.GetAck(), cmd.GetSeq()); ack > a.low {
		for _, seq := range slices.Sorted(maps.Keys(a.results)) {
			if seq < ack {
				delete(a.results, seq)
				t.del(keyOf(s.half, kResult).u64(nonce).u64(seq))
				s.confirmClaim(t, RequestID{nonce, seq})
			}
		}
		a.low = ack
	}
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(rep)
	t.fail(err)
	if cmd.GetBatch().GetAt() > 0 {
		b = slices.Concat(a.results[cmd.GetSeq()], b) // as if all had been encoded together
	}
	a.results[cmd.GetSeq()] = b
	a.last = t.index
	t.set(keyOf(s.half, kResult).u64(nonce).u64(cmd.GetSeq()), b)
	t.dirty[nonce] = struct{}{}
}

// dropIdleAskers drops askers without a session when there are too many: a quarter of them at a time, first those that
// were silent the longest.
func (s *Machine) dropIdleAskers(t *Tx) {
	if len(s.askers) < maxIdleAskers+len(s.sessions) {
		return
	}
	var idle []uint64
	for nonce, a := range s.askers {
		if s.sessions[a.session] == nil {
			idle = append(idle, nonce)
		}
	}
	slices.SortFunc(idle, func(x, y uint64) int {
		return cmp.Or(cmp.Compare(s.askers[x].last, s.askers[y].last), cmp.Compare(x, y))
	})
	for _, nonce := range idle[:max(len(idle)-maxIdleAskers*3/4, 0)] {
		if s.askers[nonce].last == 0 {
			continue // it is asking now
		}
		for seq := range s.askers[nonce].results {
			t.del(keyOf(s.half, kResult).u64(nonce).u64(seq))
		}
		t.del(keyOf(s.half, kAsker).u64(nonce))
		delete(s.askers, nonce)
		delete(t.dirty, nonce)
	}
}

// step carries a command out.
func (s *Machine) step(t *Tx, cmd *metapb.Command) *metapb.Response {
	id := rfs.SessionID(cmd.GetSession())
	switch op := cmd.GetOp().(type) {
	case *metapb.Command_OpenSession:
		return s.openSession(t, cmd.GetNonce(), op.OpenSession)
	case *metapb.Command_EndSession:
		return s.endSessions(t, op.EndSession)
	case *metapb.Command_Create:
		return s.create(t, id, op.Create, cmd.GetPick())
	case *metapb.Command_Mknod:
		return s.mknod(t, id, op.Mknod, cmd.GetPick())
	case *metapb.Command_Link:
		return s.link(t, op.Link)
	case *metapb.Command_Unlink:
		return s.unlink(t, op.Unlink)
	case *metapb.Command_Rename:
		return s.rename(t, id, op.Rename)
	case *metapb.Command_Setattr:
		return s.setattr(t, id, op.Setattr)
	case *metapb.Command_Open:
		return s.open(t, id, op.Open)
	case *metapb.Command_Close:
		return s.close(t, id, op.Close)
	case *metapb.Command_Commit:
		return s.commitSize(t, op.Commit)
	case *metapb.Command_ReserveAppend:
		return s.reserveAppend(t, op.ReserveAppend)
	case *metapb.Command_TrimDone:
		return s.trimDone(t, op.TrimDone)
	case *metapb.Command_TrimSwept:
		return s.trimSwept(t, op.TrimSwept)
	case *metapb.Command_Setxattr:
		return s.setxattr(t, op.Setxattr)
	case *metapb.Command_Removexattr:
		return s.removexattr(t, op.Removexattr)
	case *metapb.Command_SetLayout:
		return s.setLayout(t, op.SetLayout)
	case *metapb.Command_SetQuota:
		return s.setQuota(t, op.SetQuota)
	case *metapb.Command_Reserve:
		return s.reserve(t, id, op.Reserve)
	case *metapb.Command_CountStep:
		return s.countDirs(t, op.CountStep)
	case *metapb.Command_RecallDone:
		return s.recallDone(t, id, op.RecallDone)
	case *metapb.Command_Lock:
		return s.lock(t, RequestID{cmd.GetNonce(), cmd.GetSeq()}, id, op.Lock)
	case *metapb.Command_Settle:
		return s.endRequest(t, RequestID{cmd.GetNonce(), op.Settle.GetWaitSeq()}, id, op.Settle)
	case *metapb.Command_Delegate:
		return s.delegate(t, id, op.Delegate)
	case *metapb.Command_Batch:
		return s.batch(t, id, op.Batch)
	case *metapb.Command_ResetClock:
		s.counters.Clock = op.ResetClock.GetClock()
		return &metapb.Response{}
	case *metapb.Command_Purged:
		return s.purged(t, op.Purged)
	case *metapb.Command_Recovered:
		return s.recovered(t, op.Recovered)
	case *metapb.Command_Repair:
		return s.repair(t, op.Repair)
	case *metapb.Command_Repack:
		return s.repack(t, op.Repack)
	case *metapb.Command_CreateJob:
		return s.createJob(t, op.CreateJob)
	case *metapb.Command_ExtendJob:
		return s.extendJob(t, op.ExtendJob)
	case *metapb.Command_EndJob:
		return s.endJob(t, op.EndJob)
	case *metapb.Command_RemoveFiles:
		return s.removeFiles(t, op.RemoveFiles)
	}
	return s.stepMap(t, cmd)
}
