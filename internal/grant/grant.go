package grant

import (
	"math"

	"rfs"
)

// A Grant allows one session to work on a part of an object without asking the metadata service.
type Grant struct {
	Holder rfs.SessionID
	Object rfs.InodeID
	Scope
	Mode Mode
	// Number orders the grant against recalls: a recall with a lower number is older, and leaves the grant alone.
	Number uint64
}

// A Scope is the part of an object that a grant covers.
type Scope struct {
	Kind Kind
	Span // used only if Kind is Range or Pages
	// AllNames says that a recall of Names is for a request that needs more than one claimed name, as a listing does.
	AllNames bool
}

// A Span is the bytes of a file from one offset up to, but not including, another.
type Span struct{ From, To int64 }

// Meets reports whether two spans have a byte in common.
func (x Span) Meets(y Span) bool { return max(x.From, y.From) < min(x.To, y.To) }

// Join returns the shortest span that contains both.
func (x Span) Join(y Span) Span { return Span{min(x.From, y.From), max(x.To, y.To)} }

// Whole is all bytes that a file can have.
var Whole = Span{To: math.MaxInt64}

// Kind says what a grant covers.
type Kind uint8

const (
	File   Kind = iota // the bytes of a file, which the holder caches
	Range              // some bytes of a file that several sessions use
	Size               // the size and mtime of a file, which a writer reports late
	Names              // the names of a directory, tree or link group, and the attributes of its files
	Locks              // the locks of a file, which the holder manages locally
	Writes             // the right to begin changes of a file, which each writer has
	Pages              // some bytes of a shared file, which the holder's kernel caches
)

// Mode is what a session may do within a scope. Its values are those of attr.CacheMode.
type Mode uint8

const (
	None  Mode = iota
	Read       // the session answers from its memory
	Write      // the session also makes changes in its memory, and reports them later
)

// kinds is the table of conflicts. The state machine uses it, so a change to a replicated row needs a new cluster
// version.
var kinds = [...]struct {
	// endedBy maps the mode of a grant to the weakest use by another session that conflicts with it. None means that
	// no use conflicts.
	endedBy [Write + 1]Mode
	// replicated says that the grants are a part of Raft's state. Their numbers are Raft indexes, and a command
	// answers their recalls. Only the leader knows the other kinds. Their numbers come from its counter, and a query
	// answers their recalls.
	replicated bool
}{
	File:  {endedBy: [...]Mode{Read: Write, Write: Read}, replicated: true},
	Range: {endedBy: [...]Mode{Write: Read}},
	Size:  {endedBy: [...]Mode{Write: Read}},
	Names: {endedBy: [...]Mode{Read: Write, Write: Read}, replicated: true},
	Locks: {endedBy: [...]Mode{Write: Read}, replicated: true},
	// Only a snapshot or a clone uses this scope.
	Writes: {endedBy: [...]Mode{Write: Write}, replicated: true},
	Pages:  {endedBy: [...]Mode{Read: Write, Write: None}},
}

// Conflicts reports whether a grant of this kind and mode must be recalled before another session uses its scope.
func (k Kind) Conflicts(held, use Mode) bool {
	weakest := kinds[k].endedBy[held]
	return weakest != None && use >= weakest
}

// Replicated reports whether the grants of this kind outlast a change of leader.
func (k Kind) Replicated() bool { return kinds[k].replicated }

// A Recall asks a session to report what only it knows of an object, and to lower its grant.
type Recall struct {
	Holder rfs.SessionID
	Object rfs.InodeID
	Scope
	Keep   Mode   // the mode that the holder may keep
	At     uint64 // for a replicated kind, the Raft index of the conflict; later grants are not recalled
	Number uint64 // from the leader's counter, which rises across leaders
}

// includes reports whether the answer to r also answers next, a later recall of the same object. The answer to a
// recall of Writes also returns the file's lease, and the answer for a lease also returns the local locks. The answer
// for a directory's names does not return its locks.
func (r *Recall) includes(next *Recall) bool {
	switch next.Kind {
	case Writes:
		return r.Kind == Writes
	case Locks:
		return r.Kind != Names
	default:
		return r.Kind != Locks && r.Keep <= next.Keep
	}
}
