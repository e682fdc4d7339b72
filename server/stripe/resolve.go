package stripe

import (
	"slices"

	"rfs"
	"rfs/transport/wire"
)

// A Member is one target that takes part in a stripe's writes. While a position is migrating, its old and its new
// target are both members.
type Member struct {
	Pos      uint8
	Readable bool // false: the member is being synced, and may have missed or lost writes
	// Whole says that a member has every acknowledged write although it is not Readable. It may still have versions
	// that the others dropped while it was down.
	Whole bool
	// Holder says that a member has every synced write.
	Holder bool
	// Current says that a Holder also has every write for which an fsync can still succeed.
	Current bool
}

// hasReturned reports whether the member has every acknowledged write.
func (m *Member) hasReturned() bool { return m.Readable || m.Whole }

// A View is the stripe's slot at one epoch, as its leader sees it.
type View struct {
	K, M    int
	Members []Member // live members
	// Absent are the positions with a target that is down but may come back. (A target that the admin has declared
	// lost is neither live nor absent.)
	Absent rfs.ShardSet
	// Informed says that no absent target can have the last copy of a synced write. Only then may a member be synced.
	Informed bool
	// HolderAway says that a target that is down still counts as having every synced write.
	HolderAway bool
	// Sync makes the Resolver also update the members that are not readable: they get the versions that they lack,
	// and drop those that the others have dropped.
	Sync bool
	// Copied is the highest floor of a TRIM that a member has copied from another target. That TRIM may never have
	// reached this slot, so a writer with a slow clock may have synced bytes below it. It therefore counts only against
	// versions that no live holder has.
	Copied rfs.Tag

	corrupt ID // see Event.Corrupt
}

// Cold reports whether fewer than k positions have a readable member, as after a restart
// of the whole cluster. Then a version counts as complete if it is complete on any member,
// and one that enough members hold is kept.
func (v *View) Cold() bool {
	return v.positions(func(m *Member) bool { return m.Readable }) < v.K
}

// positions returns the number of positions that have a member for which ok is true.
func (v *View) positions(ok func(*Member) bool) (n int) {
	var seen rfs.ShardSet
	for i := range v.Members {
		if m := &v.Members[i]; ok(m) && !seen.Has(m.Pos) {
			seen.Add(m.Pos)
			n++
		}
	}
	return n
}

// whole reports whether at least k positions have a live member with every acknowledged write.
func (v *View) whole() bool { return v.positions((*Member).hasReturned) >= v.K }

// Quorate reports whether the live members are enough to settle the versions that they have in a cold slot. They are if
// the view is Informed, if k of them have every acknowledged write, or if so few members are absent that each such
// write must have reached a live one. The last case follows from two bounds. The smallest write set is one data
// position and all m parity positions. And a write needs k+1 live members, so at most m-1 members of its write set
// missed it (for m = 1: k live members, and one missed it).
func (v *View) Quorate() bool {
	if v.Informed || v.whole() {
		return true
	}
	absent := 0
	for i := range v.K + v.M {
		if v.Absent.Has(uint8(i)) {
			absent++
		}
	}
	return absent < min(v.M, 2)
}

// Do is the kind of an Action and of the Event that reports on it.
type Do uint8

const (
	Query Do = iota // ask Member which versions it holds; it promises Floor
	Drop            // Member drops ID (which may be complete there)
	// Repair builds Member's shard of Version from the members in From, and stores it on Member as prepared.
	Repair
	Commit // Member marks ID complete
	Answer // the Resolver has finished; see Action.Result
)

// An Action is a step for the caller to carry out. The caller reports the outcome of each Action, except Answer, with
// an Event.
type Action struct {
	Do      Do
	Member  int // index in View.Members
	Floor   rfs.Tag
	ID      ID
	Version Version // Repair: the version to restore
	From    []int   // Repair: members that hold the version
	Blank   bool    // Repair: the position is not in W, and gets a part of length 0
	Result  Result
}

// An Event reports the outcome of an Action.
type Event struct {
	Do      Do
	Member  int
	OK      bool
	Held    []Version // Query: the versions that the member holds
	Trimmed rfs.Tag   // Query: a TRIM has invalidated the versions below this tag
	Copied  rfs.Tag   // Query: see View.Copied
	Missing bool      // Commit: the member does not hold the version, or not any more
	// Corrupt is the version of a Repair that has failed for bad blocks. It is dropped if a member proves that its
	// write has not returned, or that no fsync succeeds for it.
	Corrupt ID
}

// A Result is the outcome of a Resolver. It is Settled if every version up to the floor was completed or dropped.
type Result struct {
	Settled       bool
	Newest        rfs.Tag // highest complete version
	Highest       rfs.Tag // highest tag seen
	Forward, Back int     // versions made complete, versions dropped
	Lost          int     // how many of Back were complete, but survived a crash on too few members
	Stuck         ID      // the lowest version that can neither be completed nor dropped now
}

// A Plan has the actions that settle one stripe. They must run in this order: all Drops, all Repairs, all Commits. A
// version thus becomes complete only when all live members have it (invariant I1).
type Plan struct {
	Drops, Repairs, Commits []Action
	Unveils                 bool // a drop may make superseded versions visible again: query once more
	Result                  Result
}

// Empty reports whether the plan has no actions, and every version is settled.
func (p *Plan) Empty() bool {
	return len(p.Drops)+len(p.Repairs)+len(p.Commits) == 0 && p.Result.Settled
}

// Decide plans what happens to the versions up to floor, which every member must have promised. held[i] lists the
// versions on member i of v. Versions below trimmed are dropped on all members.
//
// Decide works from the newest version to the oldest. It stops at the first Full version that is or becomes complete,
// even above the floor, because that version supersedes all older ones. Above the floor only a TRIM drops a version.
func Decide(v *View, floor, trimmed rfs.Tag, held [][]Version) (p Plan) {
	var complete, undecided []Version
	all := ids(held)
	for i, id := range slices.Backward(all) {
		s := surveyVersion(v, id, held)
		p.Result.Highest = maxTag(p.Result.Highest, id.Tag)
		if p.Unveils {
			break // members may hide versions below this one until it is dropped
		}
		if id.Tag.Less(trimmed) {
			p.drop(s)
			continue
		}
		if floor.Less(id.Tag) && !(s.complete && id.Kind == wire.Full) {
			undecided = append(undecided, s.version)
			continue // no member has promised to refuse it, and they were asked at different moments
		}
		switch isUnbacked := id.Tag.Less(v.Copied) && v.isUnbacked(s.version, held); {
		case floor.Less(id.Tag) && (isUnbacked || !s.buildable):
			p.Result.Stuck = id // the members that lack it may have got it since they were asked
			return p
		case isUnbacked:
			p.drop(s)
			continue
		case slices.ContainsFunc(complete, s.version.isWriteOf):
			// This is the same write under an older tag. A leader completed it here while the client was retagging
			// it.
			p.drop(s)
			continue
		case s.complete && s.buildable:
			p.forward(v, s, held)
		case s.complete && (!(v.Cold() && s.hopeless) || slices.ContainsFunc(undecided, s.version.isWriteOf)):
			p.Result.Stuck = id
			continue
		case s.complete:
			p.Result.Lost++
			p.drop(s)
			continue
		case s.buildable && i > 0 && s.saves(surveyVersion(v, all[i-1], held)):
			p.forward(v, s, held)
		case s.witness && !s.onReadable:
			// Only syncing members have the version: it was dropped or trimmed while they were down.
			p.drop(s)
			continue
		case s.version.Fold && !s.witness && !s.base && v.HolderAway && !v.Cold():
			// The holder may have completed the fold, and freed the versions below it. The members soon report that
			// they go on without it.
			p.Result.Stuck = id
			continue
		case s.version.Fold && v.dropsFold(s, trimmed, held):
			p.drop(s)
			continue
		case s.buildable:
			p.forward(v, s, held)
		case s.witness, v.Cold() && s.hopeless:
			p.drop(s)
			continue
		default:
			p.Result.Stuck = id
			continue
		}
		p.Result.Newest = maxTag(p.Result.Newest, id.Tag)
		if id.Kind == wire.Full {
			break
		}
		if s.complete {
			complete = append(complete, s.version)
		}
	}
	p.Result.Settled = p.Result.Stuck == ID{}
	return p
}

// dropsFold reports whether an unfinished fold goes. It adds nothing to the versions below it, and its parity may contain
// bytes that a TRIM had dropped from the data shards. But a member that has completed it may have nothing else.
func (v *View) dropsFold(s state, trimmed rfs.Tag, held [][]Version) bool {
	switch {
	case s.base && !s.witness:
		return false
	case v.whole() && (s.witness || !v.HolderAway):
		return true
	}
	hasUntrimmedBase := func(vs []Version) bool {
		b := Base(vs)
		return b != nil && !b.Tag.Less(trimmed) && b.Tag.HLC < s.version.Tag.HLC // and not the fold's next attempt
	}
	return !trimmed.IsZero() && v.Informed && !s.base && !slices.ContainsFunc(held, hasUntrimmedBase) &&
		slices.ContainsFunc(held, func(vs []Version) bool { return holdsBelow(vs, s.version.ID) })
}

// isUnbacked reports whether some member of the version's write set lacks it, and no live holder has it.
func (v *View) isUnbacked(x Version, held [][]Version) (lacked bool) {
	for i, m := range v.Members {
		has := find(held[i], x.ID) != nil || superseded(held[i], x.ID)
		if has && m.Holder {
			return false
		}
		lacked = lacked || !has && x.W.Has(m.Pos)
	}
	return lacked
}

// ids returns the versions that any member holds, lowest first.
func ids(held [][]Version) (all []ID) {
	for _, vs := range held {
		for i := range vs {
			all = append(all, vs[i].ID)
		}
	}
	slices.SortFunc(all, ID.Compare)
	return slices.Compact(all)
}

// A state sums up one version over all members.
type state struct {
	version    Version
	holders    []int
	complete   bool // it is complete on a readable member
	believed   bool // it is complete on a member that is not readable, and the slot is cold
	base       bool // it is Full, and complete on any member
	onReadable bool // a readable member holds it
	// witness is true if a member of the write set proves that the version was never complete: otherwise that member
	// would hold the version or a later base.
	witness   bool
	buildable bool // the members have all its parts, or enough to compute them
	hopeless  bool // it would not be buildable even with the members that are absent, or may hide it
}

// surveyVersion sums up version id over the members of v.
func surveyVersion(v *View, id ID, held [][]Version) (s state) {
	var at rfs.ShardSet
	unseen, isCorrupt := v.Absent, id == v.corrupt
	for i, m := range v.Members {
		x := find(held[i], id)
		if x == nil {
			if superseded(held[i], id) { // it comes back there if that base is dropped
				unseen.Add(m.Pos)
			}
			continue
		}
		s.version = *x
		s.version.State = wire.Prepared
		s.holders = append(s.holders, i)
		s.onReadable = s.onReadable || m.Readable
		if x.State == wire.Complete {
			s.complete, s.base = s.complete || m.Readable, id.Kind == wire.Full
			s.believed, isCorrupt = v.Cold(), false
		}
		at.Add(m.Pos)
	}
	denied, unsynced := false, false
	for i, m := range v.Members {
		if !s.version.W.Has(m.Pos) || slices.Contains(s.holders, i) || superseded(held[i], id) {
			continue
		}
		s.witness = s.witness || m.hasReturned()
		if !slices.ContainsFunc(held[i], s.version.isWriteOf) {
			denied, unsynced = denied || m.hasReturned(), unsynced || m.Current
		}
	}
	// A member that holds the same write under a higher tag does not refute it: the client may have retagged it there
	// just before a leader completed it.
	s.complete = s.complete || s.believed && !denied
	if id.Kind == wire.Full {
		s.full(v, at, unseen)
	} else {
		s.partial(v, at, unseen)
	}
	s.buildable = s.buildable && !(isCorrupt && denied)
	if id == v.corrupt && unsynced && v.Cold() && unseen.IsEmpty() {
		s.buildable, s.hopeless = false, true
	}
	return s
}

// saves reports whether this version is needed to preserve the write just below it. That happens when a leader
// completed a write on some members while the client retagged it on the others. The lower version is then on too few
// members to be rebuilt, although the client may have been told that the write is done.
func (s *state) saves(below state) bool {
	return below.complete && !below.buildable && !s.version.Fold && below.version.isWriteOf(s.version)
}

// full sets buildable and hopeless for a Full version. Any k shards suffice to compute the others, and a position
// outside W counts as a shard of zeros.
func (s *state) full(v *View, at, unseen rfs.ShardSet) {
	have, might := 0, 0
	for i := range v.K + v.M {
		switch pos := uint8(i); {
		case at.Has(pos) || !s.version.W.Has(pos):
			have++
		case unseen.Has(pos):
			might++
		}
	}
	s.buildable, s.hopeless = have >= v.K, have+might < v.K
}

// partial sets buildable and hopeless for an overlay. A parity position stores all bytes of the overlay, and a data
// position stores only those of its own shard.
func (s *state) partial(v *View, at, unseen rfs.ShardSet) {
	parity, mightParity, all, might := false, false, true, true
	for i := range v.K + v.M {
		pos := uint8(i)
		if !s.version.W.Has(pos) {
			continue
		}
		has, absent := at.Has(pos), unseen.Has(pos)
		if i >= v.K {
			parity, mightParity = parity || has, mightParity || absent
			continue
		}
		all, might = all && has, might && (has || absent)
	}
	s.buildable = parity || all
	s.hopeless = !s.buildable && !mightParity && !might
}

// forward completes the version on every live member of W. For a Full version, members outside W are sent an empty
// shard if they hold older versions.
func (p *Plan) forward(v *View, s state, held [][]Version) {
	before := len(p.Repairs) + len(p.Commits)
	for i, m := range v.Members {
		x := find(held[i], s.version.ID)
		in := s.version.W.Has(m.Pos)
		blank := !in && s.version.Kind == wire.Full && holdsBelow(held[i], s.version.ID)
		switch {
		case x != nil && x.State == wire.Complete:
			continue
		case x == nil && !in && !blank:
			continue
		case x == nil && s.complete && !m.Readable && !v.Sync:
			continue // the member gets the version when it is synced
		case x == nil:
			p.Repairs = append(p.Repairs, Action{Do: Repair, Member: i, ID: s.version.ID, Version: s.version, From: s.holders, Blank: !in})
		}
		p.Commits = append(p.Commits, Action{Do: Commit, Member: i, ID: s.version.ID})
	}
	if len(p.Repairs)+len(p.Commits) > before {
		p.Result.Forward++
	}
}

func holdsBelow(vs []Version, id ID) bool {
	return slices.ContainsFunc(vs, func(v Version) bool { return v.Less(id) })
}

func (p *Plan) drop(s state) {
	p.Result.Back++
	p.Unveils = p.Unveils || s.base
	for _, i := range s.holders {
		p.Drops = append(p.Drops, Action{Do: Drop, Member: i, ID: s.version.ID})
	}
}

// maxRounds limits the rounds of a Resolver, which starts over if the members' versions change while it runs.
const maxRounds = 4

// A Resolver settles the versions of one stripe up to a floor:
//
//	Query all -> Decide -> Drop -> Repair -> Commit -> Answer
//	   ^-------------------'  if it dropped a complete Full version
//
// Each arrow waits for all events of the step before. After any failure the Resolver
// answers unsettled, and its caller tries again, maybe with a newer map.
type Resolver struct {
	view    View
	floor   rfs.Tag
	trimmed rfs.Tag
	held    [][]Version

	plan    Plan
	step    Do
	due     int
	failed  bool
	missing bool
	round   int
	sum     Result // counts of all rounds
}

// NewResolver returns a Resolver and its first actions. With v.Sync the floor is
// raised to the highest tag that any member holds.
func NewResolver(v *View, floor rfs.Tag) (*Resolver, []Action) {
	r := &Resolver{view: *v, floor: floor}
	return r, r.query()
}

func (r *Resolver) query() (as []Action) {
	r.step, r.held = Query, make([][]Version, len(r.view.Members))
	for i := range r.view.Members {
		as = append(as, Action{Do: Query, Member: i, Floor: r.floor})
	}
	return r.await(as)
}

// await makes the Resolver wait for the given actions, and returns them. If there are none, it moves on to the next
// step.
func (r *Resolver) await(as []Action) []Action {
	r.due, r.missing = len(as), false
	if r.due == 0 {
		return r.next()
	}
	return as
}

// Step processes an event and returns the next actions. It returns none while other events are outstanding.
func (r *Resolver) Step(e Event) []Action {
	if e.Do != r.step || r.due == 0 {
		return nil // an event of an earlier step
	}
	r.due--
	if e.Corrupt != (ID{}) && r.view.corrupt == (ID{}) { // decide again, once
		r.view.corrupt, e.Missing = e.Corrupt, true
	}
	r.failed = r.failed || !e.OK
	r.missing = r.missing || e.Missing
	if e.Do == Query {
		r.held[e.Member] = e.Held
		r.trimmed, r.view.Copied = maxTag(r.trimmed, e.Trimmed), maxTag(r.view.Copied, e.Copied)
	}
	if r.due > 0 {
		return nil
	}
	return r.next()
}

func (r *Resolver) next() []Action {
	if r.step == Repair && r.missing {
		r.failed = false
		return r.again()
	}
	if r.failed {
		return r.answer(false)
	}
	switch r.step {
	case Query:
		return r.decide()
	case Drop:
		if r.plan.Unveils {
			return r.query()
		}
		r.step = Repair
		return r.await(r.plan.Repairs)
	case Repair:
		r.step = Commit
		return r.await(r.plan.Commits)
	case Commit:
		if r.missing { // for example, because the client has retagged the version meanwhile
			return r.again()
		}
		return r.answer(r.plan.Result.Settled)
	}
	return nil
}

func (r *Resolver) decide() []Action {
	if r.view.Sync {
		highest := rfs.Tag{}
		for _, vs := range r.held {
			highest = maxTag(highest, Highest(vs))
		}
		if r.floor.Less(highest) {
			r.floor = highest
			return r.again()
		}
	}
	if r.view.Cold() && !r.view.Quorate() {
		return r.answer(false)
	}
	r.plan = Decide(&r.view, r.floor, r.trimmed, r.held)
	if !r.plan.Result.Settled && r.round+1 < maxRounds {
		r.floor = maxTag(r.floor, r.plan.Result.Stuck.Tag)
		return r.again() // the stuck version may have changed while the members were asked
	}
	r.sum.Forward += r.plan.Result.Forward
	r.sum.Back += r.plan.Result.Back
	r.sum.Lost += r.plan.Result.Lost
	r.step = Drop
	return r.await(r.plan.Drops)
}

func (r *Resolver) again() []Action {
	if r.round++; r.round == maxRounds {
		return r.answer(false)
	}
	return r.query()
}

func (r *Resolver) answer(settled bool) []Action {
	r.step, r.due = Answer, 0
	res := r.sum
	res.Settled, res.Newest, res.Highest, res.Stuck = settled, r.plan.Result.Newest, r.plan.Result.Highest, r.plan.Result.Stuck
	return []Action{{Do: Answer, Result: res}}
}

// Held returns the versions of each member at the last query.
func (r *Resolver) Held() [][]Version { return r.held }

// Trimmed returns the tag below which a TRIM had invalidated all versions, as of the last query.
func (r *Resolver) Trimmed() rfs.Tag { return r.trimmed }
