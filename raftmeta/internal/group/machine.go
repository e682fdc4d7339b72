package group

import (
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"go.etcd.io/raft/v3/raftpb"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A Machine is the state that a group replicates, including the list of the group's members. Its keys in the store are
// prefixed with one byte that names their half of the key space. Any goroutine may call Applied and View. Decode,
// Prefetch and Write run beside Apply and each other (apply.go). The loop calls the rest while none of these runs.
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
	// Prefetch reads into memory what Apply will probably need for some entries.
	Prefetch(entries []Entry)
	// Apply applies entries in one batch, which also records the index and term of the last entry. It returns the
	// answers to the commands. An error stops the replica.
	//
	// Apply calls staged as soon as the batch is ready for Write, before it takes any further lock: the holder of that
	// lock may be waiting for the batch to be written.
	Apply(entries []Entry, staged func()) ([]Answer, error)
	// Write passes the batches that Apply has made so far to commit, in their order. It may join them. A call of Write
	// follows each batch, so the next Apply, or a View, may wait for it.
	Write(commit func(*pebble.Batch) error) error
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
	Moved   []attr.Member // with their new addresses; since cluster version 9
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
