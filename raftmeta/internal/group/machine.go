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

// A Machine is the state that a group replicates, including the list of the group's members. Its keys in the store are
// prefixed with one byte that names their half of the key space. Any goroutine may call Applied and View; only the
// loop calls the others.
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
	// Apply applies entries in one unsynced batch, which also records the index and term of the last entry. It returns
	// the answers to the commands. An error stops the replica.
	Apply(entries []Entry) ([]Answer, error)
	// Applied returns the index and the membership of the applied state.
	Applied() Applied
	// ConfState returns the Conf of the last Change, or the initial members.
	ConfState() *raftpb.ConfState
	// View returns a consistent view of the current state, for a snapshot or a backup. The caller closes it.
	View() View
}

// Applied is what the group needs to know of a state. Its slices never change.
type Applied struct {
	Half        byte
	Index, Term uint64 // position of the last applied entry
	Cluster     rfs.UUID
	Version     placement.Version // each member must understand it
	Members     []attr.Member
	Voters      []uint64
	NextMember  uint64 // higher than any member id used so far
}

func (a *Applied) member(id uint64) *attr.Member {
	if i := slices.IndexFunc(a.Members, func(m attr.Member) bool { return m.ID == id }); i >= 0 {
		return &a.Members[i]
	}
	return nil
}

// An Entry is a committed entry of the log. It holds either a command or a membership change, except for a new
// leader's first entry, which is empty.
type Entry struct {
	Index, Term uint64
	Command     any // from Machine.Decode
	Change      *Change
}

// A Change is a membership change.
type Change struct {
	Added   []attr.Member
	Removed []uint64
	Conf    *raftpb.ConfState // the configuration after the change
	token   uint64            // identifies the waiting proposer
}

// RequestID identifies a command. A retried command keeps its ID.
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
	// Chunk appends key-value pairs to body, starting with the key at, in the format that codec.Pairs reads. It
	// returns their number n, and the key of the next chunk, which is nil after the last one.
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

// decode converts a raw log entry, and decodes its command if it has one. It also estimates how many changes the entry
// makes.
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

// pinTables holds a reference to the store's tables during a batch, and unpin releases it in another goroutine. After
// a compaction has replaced a table, the table's last reader evicts it from Pebble's cache, block by block. If that
// reader were a look-up in the batch, all commands and reads would wait for the eviction.
func (g *Group) pinTables() (unpin func(), err error) {
	it, err := g.db.NewIter(&pebble.IterOptions{LowerBound: []byte{0}, UpperBound: []byte{1}})
	return func() { g.wg.Go(func() { _ = it.Close() }) }, err
}
