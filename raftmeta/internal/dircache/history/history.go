// Package history decides when a session asks for the delegation of a directory, for which kind, and when it returns
// a joint one. It goes by how programs have used the directory, and by how its earlier delegations ended.
//
// Invariant: a history stays while a request for its delegation is unanswered, because a recall must find it and
// wait. All others may be forgotten at any time. That, like any wrong decision here, only costs requests.
//
// The package has no lock.
package history

import (
	"maps"
	"time"

	"rfs"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// maxHistories limits the number of histories that a session remembers.
const maxHistories = 4096

const (
	// BusyTime is how long the kernel caches no names of a directory that another session keeps changing.
	BusyTime = 100 * time.Millisecond
	// movingTime is the same pause after a name has moved out of a directory, because more moves often follow.
	movingTime = 2 * time.Second
	// contendedTime is the same pause after a delegation that was recalled within that time.
	contendedTime = time.Second
)

// These constants concern joint delegations.
const (
	// A session asks for a joint delegation once early recalls have raised its back-off to crowdedAfter.
	crowdedAfter = 8
	// A joint delegation costs three commands, so it was worthwhile if it has saved WorthJoining. Each one that was
	// not doubles the back-off, up to maxJoinPause changes.
	WorthJoining, maxJoinPause = 4, 32
	// freeRefusals is how many refusals in a row leave the back-off as it is.
	freeRefusals = 3
	// OpenCost is the number of commands for opening and closing a file without a delegation.
	OpenCost = 2
	// ReviewTime is the time between two reviews. It is longer than the kernel caches a new file's attributes.
	ReviewTime = 200 * time.Millisecond
	// maxPatience is the maximum number of idle reviews for which a session keeps the directory.
	maxPatience = 15
	// A session has turned to reading after readerLooks look-ups without a change.
	readerLooks = 8
	// maxRetry bounds the look-ups that end a pause early.
	maxRetry = 1024
	// A recall is early if the session has made fewer than earlyRecall changes. At most maxDoubts of them count.
	earlyRecall, maxDoubts = 256, 8
)

// A Set holds a history for each directory, tree and link group that the session has used lately.
type Set struct {
	all map[rfs.InodeID]*Dir
}

// Reset forgets all histories. A Set needs it before its first use.
func (hs *Set) Reset() { hs.all = map[rfs.InodeID]*Dir{} }

// Peek returns the history of a directory, or nil if it has none.
func (hs *Set) Peek(dir rfs.InodeID) *Dir { return hs.all[dir] }

// Of returns the history of a directory, and begins one if necessary.
func (hs *Set) Of(dir rfs.InodeID) *Dir {
	h := hs.all[dir]
	if h == nil {
		if len(hs.all) >= maxHistories {
			maps.DeleteFunc(hs.all, func(_ rfs.InodeID, h *Dir) bool { return !h.UnderWay() })
		}
		h = &Dir{backoffs: Backoffs{grant.NewTries(grant.ForChanges), grant.NewPause(grant.ForReading)}}
		hs.all[dir] = h
	}
	return h
}

// A Dir records how programs have used a directory and how its earlier delegations ended. From that it decides
// when the directory is worth a delegation, and of which kind.
type Dir struct {
	grant.Transit // the unanswered request for the delegation
	backoffs      Backoffs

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
	hasJoined bool      // the session has had one
	left      time.Time // when a review last returned the delegation
	patience  int       // how many idle reviews the delegation survives
	retry     int       // so many look-ups end a pause without shared delegations early; 0 for never
	refusals  int       // requests for changes that were refused since the last one
	recalls   int       // of delegations for changes
	doubts    int       // number of early recalls while the session had claimed names ahead
}

// Backoffs delay the next request for a delegation.
type Backoffs struct {
	Changes grant.Tries
	Reading grant.Pause
}

// SaveBackoffs returns the back-offs, so that RestoreBackoffs can undo the effect of a refusal.
func (h *Dir) SaveBackoffs() Backoffs { return h.backoffs }

// RestoreBackoffs sets the back-offs to those of SaveBackoffs.
func (h *Dir) RestoreBackoffs(b Backoffs) { h.backoffs = b }

// CountLook counts a reason to ask for a shared delegation, and returns how many there have been.
func (h *Dir) CountLook() int {
	h.looks++
	return h.looks
}

// CountChange counts a change that costs the given number of commands without a delegation. It reports whether the
// session should ask for the directory now.
func (h *Dir) CountChange(commands int) bool {
	h.looks = 0 // the look-ups that precede changes are no reason to ask for a shared delegation
	h.changed = time.Now()
	for range commands - 1 {
		h.backoffs.Changes.Use()
	}
	return h.backoffs.Changes.Use() && !h.UnderWay()
}

// CountOpen counts the commands of an open towards a joint delegation. The session asks only at its next change.
func (h *Dir) CountOpen() {
	for i := 0; i < OpenCost && h.IsCrowded(); i++ {
		h.backoffs.Changes.Use()
	}
}

// ChangesNeeded returns after how many changes the session asks for the directory.
func (h *Dir) ChangesNeeded() int64 { return h.backoffs.Changes.Length() }

// CountForTree returns true only the first time. A directory that is recalled and delegated again and again must not
// make the session ask for the tree above it.
func (h *Dir) CountForTree() (first bool) {
	first, h.counted = !h.counted, true
	return first
}

// NoteListed notes that a program lists the directory, and reports whether this is the first time.
func (h *Dir) NoteListed() (first bool) {
	first, h.listed = !h.listed, true
	return first
}

// WasListed reports whether a program has listed the directory. h may be nil.
func (h *Dir) WasListed() bool { return h != nil && h.listed }

// CameAhead reports whether the walker got the directory in a mode that no program has used yet. h may be nil.
func (h *Dir) CameAhead(mode grant.Mode) bool { return h != nil && h.ahead[mode] }

// SetAhead sets the result of CameAhead.
func (h *Dir) SetAhead(mode grant.Mode, ahead bool) { h.ahead[mode] = ahead }

// MayAsk reports whether the session may ask for a shared delegation now. One of several writers does not, because
// that would keep the others from joining. A former holder of a joint delegation that keeps reading need not pause,
// because the other holders are probably leaving, too.
func (h *Dir) MayAsk() bool {
	now := time.Now()
	due := h.backoffs.Reading.Over(now) || h.retry > 0 && h.looks >= h.retry
	return !h.UnderWay() && due && !(h.lost && now.Sub(h.changed) < BusyTime)
}

// TurnToReading notes that look-ups ask for a shared delegation. If it follows a joint one, it is granted only after
// all writers have left. So the recalls from their time no longer keep the kernel from caching.
func (h *Dir) TurnToReading() {
	if h.retry > 0 {
		h.lost, h.uncachedUntil = false, time.Time{}
	}
}

// IsUncontended reports whether no request is unanswered, and no recall or refusal has raised the back-off for
// changes.
func (h *Dir) IsUncontended() bool { return !h.UnderWay() && h.backoffs.Changes.IsFirst() }

// IsCrowded reports whether the session should ask for a joint delegation rather than an exclusive one.
func (h *Dir) IsCrowded() bool { return h.crowded || h.backoffs.Changes.Length() >= crowdedAfter }

// IsContested reports whether more than a single recall says that other sessions use the directory. One look-up causes
// such a recall.
func (h *Dir) IsContested() bool { return h.recalls > 1 || h.refusals > 0 || h.hasJoined }

// BeginRequest notes that the session asks for the delegation.
func (h *Dir) BeginRequest(mode grant.Mode) {
	h.Begin()
	h.asked = time.Now()
	if mode == grant.Read {
		h.looks, h.retry = 0, min(2*h.retry, maxRetry)
	}
}

// EndRequest notes the answer. It returns false if the session has given the directory back meanwhile, which makes
// the answer void.
func (h *Dir) EndRequest() (valid bool) {
	h.backoffs.Changes.Recount()
	return h.End()
}

// StayAway begins a pause without shared delegations, after one was recalled or refused.
func (h *Dir) StayAway() {
	now := time.Now()
	h.backoffs.Reading.Adapt(now)
	h.backoffs.Reading.Begin(now)
}

// RefusedChanges notes that a delegation for changes was refused. crowded says that a joint one may succeed. The
// service refuses all while a listing waits for the holders, so a few refusals do not raise the back-off in a
// directory that is known to be crowded.
func (h *Dir) RefusedChanges(crowded bool) {
	if h.refusals++; !crowded || !h.crowded || h.refusals > freeRefusals {
		h.backoffs.Changes.Refused()
	}
	h.crowded = h.crowded || crowded
}

// A Recall describes a delegation that was recalled.
type Recall struct {
	Shared, Joint bool
	Done          int // the local changes under it or, with Watched, the commands that it has saved

	// These are set only with Joint.
	Watched bool // a listing has recalled it
	Met     bool // the session has heard of other holders
	Guessed bool // names that were claimed ahead are unused
}

// Recalled records a recall.
func (h *Dir) Recalled(r Recall) {
	done := r.Done
	h.crowded = r.Watched || r.Met
	if !r.Shared {
		h.recalls++
	}
	if r.Guessed && done < earlyRecall {
		h.doubts = min(h.doubts+1, maxDoubts)
	}
	if r.Joint {
		h.retry = readerLooks / 2
	} else if now := time.Now(); now.Sub(h.asked) < contendedTime {
		h.barKernel(now.Add(contendedTime))
	}
	switch {
	case r.Shared:
		h.StayAway()
		h.lost = true
	case r.Watched:
		h.lastedJointly(done)
	case !r.Joint && 0 < done && done < WorthJoining && h.backoffs.Changes.IsFirst():
		// As for a refusal: the other session came at once. A delegation without any change proves nothing, and a joint
		// one would move the directory's times.
		h.backoffs.Changes.Refused()
		h.crowded = true
	default:
		h.backoffs.Changes.Lasted(int64(done))
	}
	h.backoffs.Changes.Recount()
}

// lastedJointly adapts the back-off when a joint delegation ends. worth is the number of commands that it has saved.
func (h *Dir) lastedJointly(worth int) {
	if worth >= WorthJoining {
		h.backoffs.Changes.Reset()
	} else if h.backoffs.Changes.Length() < maxJoinPause {
		h.backoffs.Changes.Refused()
	}
}

// LeftToList notes that the session gives a joint delegation back because a program lists the directory.
func (h *Dir) LeftToList(worth int) {
	h.crowded = true
	h.lastedJointly(worth)
}

// Joined notes a new joint delegation. A session that comes back soon after it has left stays longer this time.
func (h *Dir) Joined() {
	h.refusals, h.hasJoined = 0, true
	if time.Since(h.left) < maxPatience*ReviewTime {
		h.patience = min(4*h.patience+3, maxPatience)
	} else {
		h.patience /= 2
	}
}

// ShouldLeave reports whether to return a joint delegation. idle and alone are the numbers of reviews for which the
// session has been idle in the directory, and its only holder.
func (h *Dir) ShouldLeave(idle, alone int) bool { return idle > h.patience || alone > 1+h.patience }

// OnlyReads reports whether to return a joint delegation under which the session has found so many files since its
// last change.
func (h *Dir) OnlyReads(finds int) bool { return finds >= readerLooks*(1+h.patience) }

// LeftJoint notes that the session gives a joint delegation back by itself. crowded says that the next delegation
// should be joint again.
func (h *Dir) LeftJoint(worth int, crowded bool) {
	h.left, h.crowded, h.retry = time.Now(), crowded, readerLooks/2
	if h.lastedJointly(worth); !crowded {
		h.backoffs.Changes.Reset()
	}
}

// Doubts returns how many early recalls came while the session had claimed names ahead.
func (h *Dir) Doubts() int { return h.doubts }

// IsBusy reports whether this session and others are changing many names in the directory right now. A single refusal
// or recall does not show that, so the session must have had the directory jointly. h may be nil.
func (h *Dir) IsBusy() bool {
	return h != nil && h.hasJoined && h.crowded && time.Since(h.changed) < BusyTime
}

// NoteMove stops the kernel from caching names for movingTime, because a name is moving out of the directory.
func (h *Dir) NoteMove() { h.barKernel(time.Now().Add(movingTime)) }

func (h *Dir) barKernel(until time.Time) {
	if h.uncachedUntil.Before(until) {
		h.uncachedUntil = until
	}
}

// GotShared notes a new shared delegation. If an earlier one was recalled and the directory has just changed, a
// writer is probably still at work, so the kernel caches no names for BusyTime. This is only a guess, since the ctime
// comes from another machine's clock.
func (h *Dir) GotShared(dir *attr.Attr) {
	if h.retry = 0; !h.lost {
		return
	}
	now := time.Now()
	if now.Sub(time.Unix(0, dir.Ctime)).Abs() < BusyTime {
		h.barKernel(now.Add(BusyTime))
	}
}

// BarsKernel reports whether the kernel may not cache names of the directory now. h may be nil.
func (h *Dir) BarsKernel(now time.Time) bool { return h != nil && now.Before(h.uncachedUntil) }
