package group

import (
	"errors"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3/raftpb"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Machine is the state that a group replicates, with the list of the group's members. Its keys in the store begin
// with the byte of a half. Any goroutine may call Applied and View; only the loop calls the others.
type Machine interface {
	// Init writes the first state of a new cluster, as of attr.InitIndex. All members write the same bytes.
	Init(b *pebble.Batch, half byte, m *metapb.Init) error
	// InitEmpty writes the state of a replica that joins, as of index 0. A snapshot will replace it.
	InitEmpty(b *pebble.Batch, half byte, cluster rfs.UUID) error
	// Open loads the state from a half.
	Open(half byte) error
	// Decode returns the command in the data of an entry, and about how many changes it makes. The error
	// attr.ErrTooOld means that a later release can go on from here; any other means that the log is damaged.
	Decode(data []byte) (command any, changes int, err error)
	// Apply applies entries in one batch of the store, which has the index and term of the last one and is not synced.
	// It returns the answers to the commands. An error stops the replica.
	Apply(entries []Entry) ([]Answer, error)
	// Applied returns how far the state is.
	Applied() Applied
	// ConfState returns the Conf of the last Change, or the first members.
	ConfState() *raftpb.ConfState
	// View fixes the present state for a snapshot or a backup. The caller closes it.
	View() View
}

// Applied is what the group needs to know of a state. Its slices never change.
type Applied struct {
	Half        byte
	Index, Term uint64 // of the last entry
	Cluster     rfs.UUID
	Version     placement.Version // each member must understand it
	Members     []attr.Member
	Voters      []uint64
	NextMember  uint64 // above all ids that members ever had
}

func (a *Applied) member(id uint64) *attr.Member {
	if i := slices.IndexFunc(a.Members, func(m attr.Member) bool { return m.ID == id }); i >= 0 {
		return &a.Members[i]
	}
	return nil
}

// An Entry is a committed entry of the log. It has a command or a change of the members; the first entry of a leader
// has neither.
type Entry struct {
	Index, Term uint64
	Command     any // from Machine.Decode
	Change      *Change
}

// A Change changes the members.
type Change struct {
	Added   []attr.Member
	Removed []uint64
	Conf    *raftpb.ConfState // afterwards
	token   uint64            // by which the proposer waits
}

// RequestID names a command. A command that is sent again has the same one.
type RequestID struct{ Nonce, Seq uint64 }

// An Answer is the result of a command.
type Answer struct {
	To       RequestID
	Response *metapb.Response
}

// A View is the state as of one index.
type View interface {
	// First returns the key at which the first chunk begins.
	First() []byte
	// Chunk appends n pairs to body, from the key at on, as codec.Pairs reads them. next is nil after the last chunk.
	Chunk(at, body []byte) (_ []byte, n uint64, next []byte, err error)
	Close()
}

// applyChanges bounds the changes of a batch, unless one command has more. Reads wait for the whole batch. Most
// changes write about five keys.
const applyChanges = 64

// apply applies committed entries, batch by batch.
func (g *Group) apply(ents []*raftpb.Entry) error {
	var batch []Entry
	sum := 0
	for _, raw := range ents {
		e, changes, err := decode(g.machine, g.rlog, raw)
		if err != nil {
			return err
		}
		if sum += changes; sum > applyChanges && len(batch) > 0 {
			if err := g.applyBatch(batch); err != nil {
				return err
			}
			batch, sum = batch[:0], changes
		}
		if raw.GetType() != raftpb.EntryNormal {
			if e.Change, err = g.applyChange(raw); err != nil {
				return err
			}
		}
		batch = append(batch, e)
	}
	if len(batch) == 0 {
		return nil
	}
	return g.applyBatch(batch)
}

// decode returns an entry of a log with its command, if it has one, and about how many changes it makes.
func decode(m Machine, l *raftLog, raw *raftpb.Entry) (e Entry, changes int, err error) {
	e = Entry{Index: raw.GetIndex(), Term: raw.GetTerm()}
	if raw.GetType() != raftpb.EntryNormal || len(raw.GetData()) == 0 {
		return e, 1, nil
	}
	e.Command, changes, err = m.Decode(raw.GetData())
	if err != nil && !errors.Is(err, attr.ErrTooOld) {
		err = l.corrupt("entry %d is not a command: %v", e.Index, err)
	}
	return e, changes, err
}

// applyBatch applies entries in one batch, then answers.
func (g *Group) applyBatch(batch []Entry) error {
	unpin, err := g.pinTables()
	if err != nil {
		return err
	}
	defer unpin()
	answers, err := g.machine.Apply(batch)
	if err != nil {
		return err
	}
	g.applied = g.machine.Applied()
	g.progress.setApplied(g.applied.Index)
	if term := g.applied.Term; g.leading && !g.serves.Load() && term == g.raft.BasicStatus().HardState.GetTerm() {
		g.resigned = make(chan struct{})
		g.serves.Store(true)
		g.cfg.Lead(term)
	}
	for _, e := range batch {
		if e.Change != nil {
			g.changeApplied(e.Change)
		}
	}
	for _, a := range answers {
		g.answer(a.To, a.Response)
	}
	return nil
}

// pinTables keeps the store's tables in use during a batch; another goroutine lets go of them. When a compaction has
// replaced a table, its last reader drops it from Pebble's cache, block by block. If that reader were a look-up of the
// batch, all commands and reads would wait for it.
func (g *Group) pinTables() (unpin func(), err error) {
	it, err := g.db.NewIter(&pebble.IterOptions{LowerBound: []byte{0}, UpperBound: []byte{1}})
	return func() { g.wg.Go(func() { _ = it.Close() }) }, err
}
