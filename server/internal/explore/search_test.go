package explore

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

type kind string

const (
	full, overlay, fold, trim kind = "full", "overlay", "fold", "trim"
	// first is an overlay on the one shard that the synced stripe leaves out, since it has no bytes there.
	first kind = "first"
)

// Targets stop in each search. These are the other kinds of faults.
const (
	crashes = 1 << iota
	powerCuts
	drains
	deaths
	allKinds = 1<<iota - 1
	// strangeFloors gives all targets a copied floor above all versions, of a TRIM that never reached the slot.
	strangeFloors = allKinds + 1
	// badBlocks lets any repair fail for bad blocks, which counts as no fault.
	badBlocks = strangeFloors << 1
)

// bounds are those of a search.
type bounds struct {
	k, parity, spares int
	script            []kind // what is written over a synced stripe, each by a writer of its own
	kinds, most       int    // of faults
}

type search struct {
	bounds
	version       placement.Version
	bug           bug
	versions      []stripe.Version
	trim          int // the number of the version that stands for a truncation, or 0
	plans         map[planInput][]placement.Move
	states, steps int
}

// A trail is the way to a state, from its last step back.
type trail struct {
	before *trail
	what   string
	who    int

	sources []*trail // all states that lead here without a fault
	ends    bool     // healing can end from here
}

func (t *trail) String() string {
	if t == nil {
		return ""
	}
	return strings.TrimSuffix(fmt.Sprintf("%v\n  %s %d", t.before, t.what, t.who), " -1")
}

// run visits the states with the fewest faults first. It returns the first violation, with the way there.
func (x *search) run() (err error) {
	x.plans = map[planInput][]placement.Move{}
	from := x.first()
	from.trail = &trail{what: "begin", who: -1}
	seen, todo := map[string]*trail{}, []state{from}
	var ends []*trail
	reach := func(s state, what string, who int) *trail {
		x.steps++
		s.follow(&from)
		key := s.key()
		if s.trail = seen[key]; s.trail == nil {
			s.trail = &trail{before: from.trail, what: what, who: who}
			seen[key], todo, err = s.trail, append(todo, s), cmp.Or(err, s.check())
			x.states++
		}
		return s.trail
	}
	step := func(s state, what string, who int) {
		to := reach(s, what, who)
		to.sources = append(to.sources, from.trail)
	}
	for len(todo) > 0 && err == nil {
		var mayFail []state
		for ; len(todo) > 0 && err == nil; todo = todo[1:] {
			if from = todo[0]; !from.proceed(step) && err == nil {
				ends, err = append(ends, from.trail), from.checkHealed()
			}
			if from.faults < x.most {
				mayFail = append(mayFail, from)
			}
		}
		for _, from = range mayFail {
			from.fail(func(s state, what string, who int) { reach(s, what, who) })
		}
	}
	return cmp.Or(err, checkEnds(seen, ends))
}

// checkEnds returns an error if the steps from some state go round in circles, and reach none of the ends.
func checkEnds(all map[string]*trail, ends []*trail) error {
	for ; len(ends) > 0; ends = ends[1:] {
		if t := ends[0]; !t.ends {
			t.ends, ends = true, append(ends, t.sources...)
		}
	}
	for _, t := range all {
		if !t.ends {
			return fmt.Errorf("healing never ends:%v", t)
		}
	}
	return nil
}

// check returns an error if a synced write is gone, or can be read in its old form, and the map does not say so.
func (s *state) check() error {
	sl := s.slot()
	if sl.Forfeited {
		if s.deadDisks() == 0 {
			return fmt.Errorf("the slot is forfeited with all disks intact:%v", s.trail)
		}
		return nil
	}
	if v := s.lostWrite(); v >= 0 && (!s.doomed || s.intactHolders() >= s.k) {
		return fmt.Errorf("synced version %d is lost:%v", v, s.trail)
	}
	for v, w := range s.writes {
		if w.synced && w.blind {
			return fmt.Errorf("synced version %d is lost if its writer's clock is behind:%v", v, s.trail)
		}
		for i, t := range sl.Members {
			d := &s.disks[number(t)]
			if w.synced && s.versions[v].W.Has(uint8(i)) && s.m.Readable(sl.Slot, i) && !d.dead &&
				!s.covers(v, func(v int) bool { return d.now[v] != missing }) {
				return fmt.Errorf("synced version %d is lost to the readers of target %d:%v", v, number(t), s.trail)
			}
		}
	}
	return s.checkTruncated()
}

// lostWrite returns a synced version that the disks together cannot give back, or -1.
func (s *state) lostWrite() int {
	sl := s.slot()
	isWhole := func(v int) bool {
		n := 0
		for i, t := range sl.Members {
			in := sl.IncomingAt(i)
			zeros := s.versions[v].Kind == wire.Full && !s.versions[v].W.Has(uint8(i))
			has := s.disks[number(t)].now[v] != missing || !in.IsZero() && s.disks[number(in)].now[v] != missing
			n += int(bits(zeros || has))
		}
		return n >= s.k || n > 0 && s.versions[v].Kind == wire.Partial
	}
	for v, w := range s.writes {
		if w.synced && !s.covers(v, isWhole) {
			return v
		}
	}
	return -1
}

// covers reports whether has is true for version v, or for a Full version that replaces it.
func (s *state) covers(v int, has func(v int) bool) bool {
	for later := v + 1; later < s.issued; later++ {
		if s.versions[later].Kind == wire.Full && has(later) {
			return true
		}
	}
	return has(v)
}

// intactHolders counts the holders whose disks live. With k of them the slot goes on, and is not forfeited.
func (s *state) intactHolders() (n int) {
	sl := s.slot()
	for i, t := range sl.Members {
		n += int(bits(!sl.Stale.Has(uint8(i)) && !s.disks[number(t)].dead))
	}
	return n
}

func (s *state) deadDisks() (n int) {
	for _, d := range s.disks {
		n += int(bits(d.dead))
	}
	return n
}

// checkHealed judges a state that heals no further by itself. It may wait for the admin to give up a dead disk, but
// not if the only faults were up to m of these.
func (s *state) checkHealed() error {
	sl := s.slot()
	view, _ := sl.View()
	if dead := s.deadDisks(); !view.Absent.IsEmpty() && (dead < s.faults || dead > s.parity) {
		return nil
	}
	hasSpare := slices.ContainsFunc(s.m.Targets, func(t placement.Target) bool {
		return t.State == placement.Up && !t.Draining && !sl.Names(t.ID)
	})
	if slices.ContainsFunc(view.Members, func(m stripe.Member) bool { return !m.Readable }) ||
		len(view.Members) >= s.k && !s.m.CanSync(sl.Pool, sl.Slot) || hasSpare && len(view.Members) < len(sl.Members) {
		return fmt.Errorf("healing is stuck:%v", s.trail)
	}
	return nil
}
