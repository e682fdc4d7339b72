package dircache

import "rfs"

// A spot identifies a name in a directory or, if the name is empty, the attributes of an inode.
type spot struct {
	inode rfs.InodeID
	name  string
}

// inflight tracks the session's commands and queries that the service has not answered yet. Answers may overtake each
// other, so the answer to a query can be out of date when it arrives. inflight says when that is possible.
//
// Invariant: each spot that a command may have changed since any unanswered query began is in changing or in changed.
// It outlasts sessions, because the requests of an ended session still have to end.
type inflight struct {
	changing map[spot]int      // how many unanswered commands may change the spot
	changed  map[spot]struct{} // the spots of commands that have ended since queries was last 0
	queries  int               // unanswered requests whose answers the cache may store
	lookups  map[spot]int      // how many of these look up the name
}

func newInflight() *inflight {
	return &inflight{changing: map[spot]int{}, changed: map[spot]struct{}{}, lookups: map[spot]int{}}
}

// beginCommand counts a command about p until endCommand.
func (fl *inflight) beginCommand(p spot) { fl.changing[p]++ }

func (fl *inflight) endCommand(p spot) { uncount(fl.changing, p) }

// noteChanged marks what the unanswered queries will say about p as out of date.
func (fl *inflight) noteChanged(p spot) {
	if fl.queries > 0 {
		fl.changed[p] = struct{}{}
	}
}

// beginQuery counts a request whose answer the cache may store. The caller calls endQuery after it has stored it.
func (fl *inflight) beginQuery() { fl.queries++ }

func (fl *inflight) endQuery() {
	if fl.queries--; fl.queries == 0 {
		clear(fl.changed)
	}
}

// beginLookup notes, until endLookup, that one of the queries looks up the name p.
func (fl *inflight) beginLookup(p spot) { fl.lookups[p]++ }

func (fl *inflight) endLookup(p spot) { uncount(fl.lookups, p) }

func (fl *inflight) isLookingUp(p spot) bool { return fl.lookups[p] > 0 }

// isChanging reports whether an unanswered command may change p.
func (fl *inflight) isChanging(p spot) bool { return fl.changing[p] > 0 }

// isChangingIn reports whether an unanswered command may change any name in a directory.
func (fl *inflight) isChangingIn(dir rfs.InodeID) bool {
	for p := range fl.changing {
		if p.inode == dir && p.name != "" {
			return true
		}
	}
	return false
}

// unchanged reports whether the answer to a query can be trusted about p, because no command has overlapped with it.
func (fl *inflight) unchanged(p spot) bool {
	_, changed := fl.changed[p]
	return !changed && !fl.isChanging(p)
}

// doubtful yields the spots for which unchanged is false.
func (fl *inflight) doubtful(yield func(spot) bool) {
	for p := range fl.changed {
		if !yield(p) {
			return
		}
	}
	for p := range fl.changing {
		if !yield(p) {
			return
		}
	}
}

// uncount decrements a count, and deletes it when it reaches 0.
func uncount[K comparable](counts map[K]int, k K) {
	if counts[k]--; counts[k] <= 0 {
		delete(counts, k)
	}
}
