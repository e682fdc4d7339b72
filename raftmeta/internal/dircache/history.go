package dircache

import (
	"maps"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// maxHistories limits the number of histories that a session remembers.
const maxHistories = 4096

// histories holds a history for each directory, tree and link group that the session has used lately.
//
// Invariant: a history stays while a request for its delegation is unanswered, because a recall must find it and
// wait. All others may be forgotten at any time, which only costs requests.
type histories struct {
	all map[rfs.InodeID]*history
}

func (hs *histories) reset() { hs.all = map[rfs.InodeID]*history{} }

// peek returns the history of a directory, or nil if it has none.
func (hs *histories) peek(dir rfs.InodeID) *history { return hs.all[dir] }

// of returns the history of a directory, and begins one if necessary.
func (hs *histories) of(dir rfs.InodeID) *history {
	h := hs.all[dir]
	if h == nil {
		if len(hs.all) >= maxHistories {
			maps.DeleteFunc(hs.all, func(_ rfs.InodeID, h *history) bool { return !h.UnderWay() })
		}
		h = &history{backoffs: backoffs{grant.NewTries(grant.ForChanges), grant.NewPause(grant.ForReading)}}
		hs.all[dir] = h
	}
	return h
}

// A history records how programs have used a directory and how its earlier delegations ended. From that it decides
// when the directory is worth a delegation, and of which kind.
type history struct {
	grant.Transit // the unanswered request for the delegation
	backoffs

	looks         int                   // look-ups that needed the service; for a tree, delegations just below its top
	counted       bool                  // the directory has counted towards the tree of its parent
	listed        bool                  // a program has listed the directory
	ahead         [grant.Write + 1]bool // the modes in which the walker got the directory, until a program uses it
	lost          bool                  // a shared delegation was recalled
	crowded       bool                  // other sessions took part in the last joint delegation, or caused a refusal
	asked         time.Time             // when the session last asked for the delegation
	changed       time.Time             // when it last changed a name without one
	uncachedUntil time.Time             // until then the kernel may not cache names of the directory

	// The remaining fields concern joint delegations.
	left     time.Time // when a review last returned the delegation
	patience int       // how many idle reviews the delegation survives
	retry    int       // so many look-ups end a pause without shared delegations early; 0 for never
	refusals int       // requests for changes that were refused since the last one
	doubts   int       // number of early recalls while the session had claimed names ahead (series.go)
}

// backoffs delay the next request for a delegation.
type backoffs struct {
	changes grant.Tries
	reading grant.Pause
}

// saveBackoffs returns the back-offs, so that restoreBackoffs can undo the effect of a refusal.
func (h *history) saveBackoffs() backoffs { return h.backoffs }

func (h *history) restoreBackoffs(b backoffs) { h.backoffs = b }

// countLook counts a reason to ask for a shared delegation, and returns how many there have been.
func (h *history) countLook() int {
	h.looks++
	return h.looks
}

// countChange counts a change that costs the given number of commands without a delegation. It reports whether the
// session should ask for the directory now.
func (h *history) countChange(commands int) bool {
	h.looks = 0 // the look-ups that precede changes are no reason to ask for a shared delegation
	h.changed = time.Now()
	for range commands - 1 {
		h.changes.Use()
	}
	return h.changes.Use() && !h.UnderWay()
}

// countOpen counts the commands of an open towards a joint delegation. The session asks only at its next change.
func (h *history) countOpen() {
	for i := 0; i < openCost && h.isCrowded(); i++ {
		h.changes.Use()
	}
}

// changesNeeded returns after how many changes the session asks for the directory.
func (h *history) changesNeeded() int64 { return h.changes.Length() }

// countForTree returns true only the first time. A directory that is recalled and delegated again and again must not
// make the session ask for the tree above it.
func (h *history) countForTree() (first bool) {
	first, h.counted = !h.counted, true
	return first
}

// noteListed notes that a program lists the directory, and reports whether this is the first time.
func (h *history) noteListed() (first bool) {
	first, h.listed = !h.listed, true
	return first
}

// wasListed reports whether a program has listed the directory. h may be nil.
func (h *history) wasListed() bool { return h != nil && h.listed }

// cameAhead reports whether the walker got the directory in a mode that no program has used yet. h may be nil.
func (h *history) cameAhead(mode grant.Mode) bool { return h != nil && h.ahead[mode] }

func (h *history) setAhead(mode grant.Mode, ahead bool) { h.ahead[mode] = ahead }

// mayAsk reports whether the session may ask for a shared delegation now. One of several writers does not, because
// that would keep the others from joining. A former holder of a joint delegation that keeps reading need not pause,
// because the other holders are probably leaving, too.
func (h *history) mayAsk() bool {
	now := time.Now()
	due := h.reading.Over(now) || h.retry > 0 && h.looks >= h.retry
	return !h.UnderWay() && due && !(h.lost && now.Sub(h.changed) < busyTime)
}

// turnToReading notes that look-ups ask for a shared delegation. If it follows a joint one, it is granted only after
// all writers have left. So the recalls from their time no longer keep the kernel from caching.
func (h *history) turnToReading() {
	if h.retry > 0 {
		h.lost, h.uncachedUntil = false, time.Time{}
	}
}

// isUncontended reports whether no request is unanswered, and no recall or refusal has raised the back-off for
// changes.
func (h *history) isUncontended() bool { return !h.UnderWay() && h.changes.IsFirst() }

// isCrowded reports whether the session should ask for a joint delegation rather than an exclusive one.
func (h *history) isCrowded() bool { return h.crowded || h.changes.Length() >= crowdedAfter }

// beginRequest notes that the session asks for the delegation.
func (h *history) beginRequest(mode grant.Mode) {
	h.Begin()
	h.asked = time.Now()
	if mode == grant.Read {
		h.looks, h.retry = 0, min(2*h.retry, maxListed)
	}
}

// endRequest notes the answer. It returns false if the session has given the directory back meanwhile, which makes
// the answer void.
func (h *history) endRequest() (valid bool) {
	h.changes.Recount()
	return h.End()
}

// stayAway begins a pause without shared delegations, after one was recalled or refused.
func (h *history) stayAway() {
	now := time.Now()
	h.reading.Adapt(now)
	h.reading.Begin(now)
}

// refusedChanges notes that a delegation for changes was refused. crowded says that a joint one may succeed. The
// service refuses all while a listing waits for the holders, so a few refusals do not raise the back-off in a
// directory that is known to be crowded.
func (h *history) refusedChanges(crowded bool) {
	if h.refusals++; !crowded || !h.crowded || h.refusals > freeRefusals {
		h.changes.Refused()
	}
	h.crowded = h.crowded || crowded
}

// recalled records a recall. done is the number of local changes under the delegation, and j is nil unless it was
// joint. watched says that a listing has recalled a joint one. done is then localDir.worth.
func (h *history) recalled(shared bool, j *joint, done int, watched bool) {
	h.crowded = watched || j != nil && j.hasMetOthers()
	if j != nil && j.hasGuesses() && done < earlyRecall {
		h.doubts = min(h.doubts+1, maxDoubts)
	}
	if j != nil {
		h.retry = readerLooks / 2
	} else if now := time.Now(); now.Sub(h.asked) < contendedTime {
		h.barKernel(now.Add(contendedTime))
	}
	switch {
	case shared:
		h.stayAway()
		h.lost = true
	case watched:
		h.lastedJointly(done)
	case j == nil && 0 < done && done < worthJoining && h.changes.IsFirst():
		// As for a refusal: the other session came at once. A delegation without any change proves nothing, and a joint
		// one would move the directory's times.
		h.changes.Refused()
		h.crowded = true
	default:
		h.changes.Lasted(int64(done))
	}
	h.changes.Recount()
}

// lastedJointly adapts the back-off when a joint delegation ends. worth is the number of commands that it has saved.
func (h *history) lastedJointly(worth int) {
	if worth >= worthJoining {
		h.changes.Reset()
	} else if h.changes.Length() < maxJoinPause {
		h.changes.Refused()
	}
}

// leftToList notes that the session gives a joint delegation back because a program lists the directory.
func (h *history) leftToList(worth int) {
	h.crowded = true
	h.lastedJointly(worth)
}

// joined notes a new joint delegation. A session that comes back soon after it has left stays longer this time.
func (h *history) joined() {
	h.refusals = 0
	if time.Since(h.left) < maxPatience*reviewTime {
		h.patience = min(4*h.patience+3, maxPatience)
	} else {
		h.patience /= 2
	}
}

// shouldLeave reports whether to return a joint delegation. idle and alone are the numbers of reviews for which the
// session has been idle in the directory, and its only holder.
func (h *history) shouldLeave(idle, alone int) bool { return idle > h.patience || alone > 1+h.patience }

// onlyReads reports whether to return a joint delegation under which the session has found so many files since its
// last change.
func (h *history) onlyReads(finds int) bool { return finds >= readerLooks*(1+h.patience) }

// leftJoint notes that the session gives a joint delegation back by itself. crowded says that the next delegation
// should be joint again.
func (h *history) leftJoint(worth int, crowded bool) {
	h.left, h.crowded, h.retry = time.Now(), crowded, readerLooks/2
	if h.lastedJointly(worth); !crowded {
		h.changes.Reset()
	}
}

// seriesSteps returns how many equal steps a series of names needs before the session claims ahead.
func (h *history) seriesSteps() int { return leastSteps << h.doubts }

// noteMove stops the kernel from caching names for movingTime, because a name is moving out of the directory.
func (h *history) noteMove() { h.barKernel(time.Now().Add(movingTime)) }

func (h *history) barKernel(until time.Time) {
	if h.uncachedUntil.Before(until) {
		h.uncachedUntil = until
	}
}

// gotShared notes a new shared delegation. If an earlier one was recalled and the directory has just changed, a
// writer is probably still at work, so the kernel caches no names for busyTime. This is only a guess, since the ctime
// comes from another machine's clock.
func (h *history) gotShared(dir *attr.Attr) {
	if h.retry = 0; !h.lost {
		return
	}
	now := time.Now()
	if now.Sub(time.Unix(0, dir.Ctime)).Abs() < busyTime {
		h.barKernel(now.Add(busyTime))
	}
}

// barsKernel reports whether the kernel may not cache names of the directory now. h may be nil.
func (h *history) barsKernel(now time.Time) bool { return h != nil && now.Before(h.uncachedUntil) }
