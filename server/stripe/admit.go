package stripe

import (
	"time"

	"rfs"
	"rfs/transport/wire"
)

// A Verdict is a member's decision about a PREPARE or a RETAG.
type Verdict uint8

const (
	Accept     Verdict = iota
	Held               // the member has the version already: the answer is OK
	Superseded         // a repair of a superseded version: the answer is OK, and nothing is stored
	Stale              // the member holds or promised a higher tag
	Busy               // another session has the turn
	// Gone answers a RETAG of a version that the member does not hold as prepared, or that a leader may be
	// completing. The client must send a new PREPARE.
	Gone
	Done // the write was complete before, maybe under a lower tag
)

// An Ask has the fields of a PREPARE that its admission depends on.
type Ask struct {
	ID
	Session rfs.SessionID
	// Repair exempts the version from floors and higher tags, because it is complete or a leader is completing it.
	Repair bool
}

// Admit decides whether a member accepts a PREPARE, given its versions of the shard, its promised floor, and the
// current turn. It also returns the tag that a new write must exceed.
func Admit(a Ask, held []Version, floor rfs.Tag, turn Turn, now time.Time) (v Verdict, highest rfs.Tag) {
	highest = maxTag(Highest(held), floor)
	switch {
	case find(held, a.ID) != nil:
		return Held, highest
	case a.Repair && superseded(held, a.ID):
		return Superseded, highest
	case a.Repair:
		return Accept, highest
	case turn.Excludes(a.Session, now):
		return Busy, highest
	case !highest.Less(a.Tag):
		return Stale, highest
	}
	return Accept, highest
}

// AdmitRetag decides whether a RETAG may change the tag of version old to next. A version at or below the floor must
// keep its tag (invariant I4 in the package doc).
func AdmitRetag(old ID, next rfs.Tag, session rfs.SessionID, held []Version, floor rfs.Tag, turn Turn, now time.Time) (v Verdict, highest rfs.Tag) {
	highest = floor
	for i := range held {
		if held[i].ID != old {
			highest = maxTag(highest, held[i].Tag)
		}
	}
	o := find(held, old)
	switch {
	case find(held, ID{next, old.Kind}) != nil:
		return Held, highest
	case o == nil:
		return Gone, highest
	case o.State == wire.Complete:
		return Done, highest
	case turn.Excludes(session, now):
		return Busy, highest
	case !highest.Less(next):
		return Stale, highest
	case !floor.Less(old.Tag):
		return Gone, highest
	}
	return Accept, highest
}

// TurnTime is how long an unused turn lasts.
const TurnTime = time.Second

// A Turn gives one session the exclusive right to write a stripe, until it expires. The zero Turn lets every session
// write.
type Turn struct {
	Session rfs.SessionID
	Until   time.Time
}

// Excludes reports whether the session must wait.
func (t Turn) Excludes(s rfs.SessionID, now time.Time) bool {
	return t.Session != 0 && t.Session != s && now.Before(t.Until)
}

// A Stripe names a stripe of a file.
type Stripe struct {
	Inode  rfs.InodeID
	Stripe uint32
}

// Floors are a member's promises to refuse any PREPARE with a tag at or below the stripe's floor. They are kept in
// memory only. After a restart, a target raises the floor of all stripes to its current clock (Raise), which is higher
// than any floor that it can have promised.
type Floors struct {
	max   int
	all   rfs.Tag // floor of all stripes
	of    map[Stripe]rfs.Tag
	order []Stripe // oldest promise first
}

// NewFloors returns Floors that track up to max stripes individually. Beyond that, the oldest promise is evicted and
// becomes the floor of all stripes. This is safe, because the member then refuses more than it promised, never less.
func NewFloors(max int) *Floors {
	return &Floors{max: max, of: make(map[Stripe]rfs.Tag)}
}

// Of returns the stripe's floor.
func (f *Floors) Of(s Stripe) rfs.Tag { return maxTag(f.all, f.of[s]) }

// Raise raises the floor of all stripes.
func (f *Floors) Raise(t rfs.Tag) { f.all = maxTag(f.all, t) }

// Promise raises the stripe's floor.
func (f *Floors) Promise(s Stripe, t rfs.Tag) {
	if !f.Of(s).Less(t) {
		return
	}
	if _, ok := f.of[s]; !ok {
		f.order = append(f.order, s)
	}
	f.of[s] = t
	for len(f.order) > f.max {
		f.Raise(f.of[f.order[0]])
		delete(f.of, f.order[0])
		f.order = f.order[1:]
	}
}
