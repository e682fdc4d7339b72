package locks

import (
	"cmp"
	"slices"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/codec"
	"rfs/raftmeta/metapb"
)

// Owner identifies the owner of locks by its session and the kernel's lock owner within that session.
type Owner struct {
	Session rfs.SessionID
	Owner   uint64
}

// Span is a range of bytes.
type Span struct{ Start, End uint64 } // inclusive

// Overlaps reports whether s and o have a byte in common.
func (s Span) Overlaps(o Span) bool { return s.Start <= o.End && o.Start <= s.End }

// Minus returns the parts of s that o does not cover.
func (s Span) Minus(o Span) (out []Span) {
	if !s.Overlaps(o) {
		return []Span{s}
	}
	if s.Start < o.Start {
		out = append(out, Span{s.Start, o.Start - 1})
	}
	if s.End > o.End {
		out = append(out, Span{o.End + 1, s.End})
	}
	return out
}

// Lock is a lock that is held, or one that is asked for.
type Lock struct {
	Span
	Who   Owner
	Flock bool
	Type  attr.LockType
	PID   uint32 // informational only
}

// Same reports whether l and o have the same owner and the same kind (flock or fcntl).
func (l *Lock) Same(o *Lock) bool { return l.Who == o.Who && l.Flock == o.Flock }

// Excludes reports whether l keeps o from being granted.
func (l *Lock) Excludes(o *Lock) bool {
	kind := l.Flock == o.Flock && (l.Who.Owner == attr.Appender) == (o.Who.Owner == attr.Appender)
	return kind && l.Who != o.Who && (l.Type == attr.WriteLock || o.Type == attr.WriteLock) && l.Overlaps(o.Span)
}

// FromPB converts a message to a lock of session id, and reports whether the lock is valid.
func FromPB(id rfs.SessionID, p *metapb.LockSpec) (Lock, bool) {
	l := Lock{
		Span: Span{p.GetStart(), p.GetEnd()}, Who: Owner{id, p.GetOwner()},
		Flock: p.GetFlock(), Type: attr.LockType(p.GetType()), PID: p.GetPid(),
	}
	if l.Flock {
		l.Span = Span{0, ^uint64(0)}
	}
	return l, l.Start <= l.End && l.Type <= attr.WriteLock
}

// Spec is the inverse of FromPB.
func (l *Lock) Spec() attr.LockSpec {
	return attr.LockSpec{Owner: l.Who.Owner, Flock: l.Flock, Type: l.Type, Start: l.Start, End: l.End, PID: l.PID, Session: l.Who.Session}
}

// Set applies l to the held locks, replacing its owner's locks within l's span, and returns the result. It does not
// check for conflicts with other owners.
func Set(held []Lock, l Lock) []Lock {
	var next []Lock
	for _, h := range held {
		if !h.Same(&l) {
			next = append(next, h)
			continue
		}
		for _, s := range h.Minus(l.Span) {
			c := h
			c.Span = s
			next = append(next, c)
		}
	}
	if l.Type != attr.Unlock {
		next = append(next, l)
	}
	return merged(next)
}

// merged sorts locks and joins those of one owner and type that touch.
func merged(ls []Lock) []Lock {
	slices.SortFunc(ls, func(a, b Lock) int {
		return cmp.Or(cmp.Compare(codec.Bit(a.Flock), codec.Bit(b.Flock)), cmp.Compare(a.Who.Session, b.Who.Session),
			cmp.Compare(a.Who.Owner, b.Who.Owner), cmp.Compare(a.Start, b.Start))
	})
	out := ls[:0]
	for _, l := range ls {
		if n := len(out); n > 0 && out[n-1].Same(&l) && out[n-1].Type == l.Type && out[n-1].End+1 == l.Start {
			out[n-1].End = l.End
			continue
		}
		out = append(out, l)
	}
	return out
}

// Blockers calls f with each lock of one file that keeps l from being granted, until f returns false.
type Blockers func(l *Lock, f func(*Lock) bool)

// A Wait is a request that waits for a lock of a file.
type Wait struct {
	Want *Lock
	At   Blockers // finds the conflicting locks on that file
}

// Circle reports whether waiting for want would deadlock. It follows the owners that block want, then the locks that
// those owners wait for, and so on.
func Circle(want Wait, waits map[Owner][]Wait) bool {
	seen := map[Owner]bool{}
	var reaches func(w Wait) bool
	reaches = func(w Wait) (found bool) {
		w.At(w.Want, func(b *Lock) bool {
			if b.Who == want.Want.Who {
				found = true
			} else if !seen[b.Who] {
				seen[b.Who] = true
				for _, x := range waits[b.Who] {
					found = found || reaches(x)
				}
			}
			return !found
		})
		return found
	}
	return reaches(want)
}

// Size is the size of an encoded lock.
const Size = 34

// Append appends the lock to a value.
func (l *Lock) Append(e *codec.Encoder) {
	e.U8(codec.Bit(l.Flock))
	e.U8(uint8(l.Type))
	e.U32(uint32(l.Who.Session))
	e.U64(l.Who.Owner)
	e.U64(l.Start)
	e.U64(l.End)
	e.U32(l.PID)
}

// Decode is the inverse of Append.
func (l *Lock) Decode(d *codec.Decoder) {
	l.Flock, l.Type = d.U8()&1 != 0, attr.LockType(d.U8())
	l.Who.Session, l.Who.Owner = rfs.SessionID(d.U32()), d.U64()
	l.Start, l.End, l.PID = d.U64(), d.U64(), d.U32()
}
