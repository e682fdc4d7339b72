package grant

import "time"

// A Holder is a session's state for the leases of one file: the lease of the whole file, and those of its ranges. It
// only decides. The session sends the messages, caches the bytes, and guards the Holder with the lock of its file.
//
//	            Set: a recall                    Unused, GiveUp
//	cached  ------------------------>  shared  ------------------>  given up
//	        <------------------------          <------------------
//	            MayRegain, a request             BeginUse, a request
//
// Several requests may be under way at once. So a Holder orders grants and recalls by their numbers, and uses no
// Transit.
type Holder struct {
	Mode    Mode
	Number  uint64 // of the grant or recall that set Mode
	GivenUp bool   // the other sessions may cache the file until this one asks again

	yielded  uint64    // the number of the last recall of Writes
	users    int       // operations on the file's bytes that are under way
	requests int       // unanswered requests for the file's lease
	lastUse  time.Time // updated only while the file is shared
	atEnd    bool      // the last operation has read to the end of the file
	regain   Pause     // begins with a recall
	idle     Pause     // begins with GiveUp; its length is how long a file must be unused before GiveUp

	Pages    bool   // the leader knows that the kernel keeps pages of the file
	Returned uint64 // range leases up to this number are given back, even if they have not arrived yet
	Returns  uint64 // how often the session gave its range leases back

	newest  uint64    // the highest number of a range lease that has arrived
	through time.Time // until then the leader grants no range leases
	asked   Pause     // begins with each request for a range
}

// NewHolder returns a Holder without a lease.
func NewHolder() Holder {
	return Holder{regain: NewPause(ForFile), idle: NewPause(ForIdle), asked: NewPause(ForAlone)}
}

// Set applies the mode of a grant or recall. It returns false, and does nothing, if a newer one was already applied.
func (h *Holder) Set(m Mode, number uint64, now time.Time) bool {
	if number < h.Number {
		return false
	}
	if m < h.Mode {
		h.regain.Begin(now)
	}
	h.Mode, h.Number = m, number
	return true
}

// BeginUse counts an operation until EndUse. It reports whether the session must ask for the file first.
func (h *Holder) BeginUse() (ask bool) {
	h.users, h.atEnd = h.users+1, false
	return h.GivenUp
}

// EndUse ends an operation. It reads the clock only for a shared file.
func (h *Holder) EndUse(now func() time.Time) {
	if h.users--; h.Mode == None {
		h.Touch(now())
	}
}

// InUse reports whether an operation is between BeginUse and EndUse.
func (h *Holder) InUse() bool { return h.users > 0 }

// After ReachEnd, a file is given up endShare times sooner.
const endShare = 8

// ReachEnd notes that a reader has reached the end of the file. A reader that follows a log will now pause. It should
// give the file up soon, because until then each append costs the writer a command.
func (h *Holder) ReachEnd() { h.atEnd = true }

// Touch resets the file's idle time.
func (h *Holder) Touch(now time.Time) { h.lastUse = now }

// BeginRequest counts a request for the file's lease until EndRequest.
func (h *Holder) BeginRequest() { h.requests++ }

// EndRequest ends a request, with the number of its grant or with 0. A file that is granted again soon after GiveUp is
// kept longer the next time.
func (h *Holder) EndRequest(granted uint64, now time.Time) {
	if h.requests--; granted > h.yielded && h.GivenUp {
		h.GivenUp = false
		h.idle.Adapt(now)
	}
}

// MayRegain reports whether the session may ask for a better lease that the leader has offered.
func (h *Holder) MayRegain(now time.Time) bool {
	return !h.GivenUp && h.requests == 0 && h.regain.Over(now)
}

// Unused reports whether a shared file has had no use for so long that the session should give it up.
func (h *Holder) Unused(now time.Time) bool {
	wait := h.idle.Length()
	if h.atEnd {
		wait /= endShare
	}
	return h.users+h.requests == 0 && now.Sub(h.lastUse) >= wait
}

// GiveUp notes that the session gives the file up.
func (h *Holder) GiveUp(now time.Time) {
	h.GivenUp = true
	h.idle.Begin(now)
}

// Yield gives the file up for the recall of Writes with the given number. Only a grant with a higher number undoes
// that, so an older grant that is still on its way does not.
func (h *Holder) Yield(number uint64) { h.GivenUp, h.yielded = true, max(h.yielded, number) }

// Leased notes the answer (a Lease) to a request for a range. It returns false if the session must not use the granted
// ranges, because a recall or a lease of the whole file has overtaken the answer.
func (h *Holder) Leased(number uint64, through time.Duration, sent time.Time) (held bool) {
	h.asked.Begin(sent)
	if h.newest = max(h.newest, number); through > 0 {
		h.through = sent.Add(through)
	}
	return number > h.Returned && h.Mode == None
}

// WritesThrough reports whether the leader has suspended range leases for the file. While that lasts, writes go to the
// targets without asking the leader.
func (h *Holder) WritesThrough(now time.Time) bool { return now.Before(h.through) }

// AskAlone reports whether a session with range leases should ask now whether it has become the file's only user. If
// so, the next interval begins.
func (h *Holder) AskAlone(now time.Time) (due bool) {
	if due = h.asked.Over(now); due {
		h.asked.Begin(now)
	}
	return due
}

// Return notes that the session gives back its range leases in response to the recall with the given number.
func (h *Holder) Return(number uint64) {
	h.Returned, h.through = max(h.Returned, number), time.Time{}
	h.Returns++
}

// ReturnAll is Return without a recall. The session then has to tell the leader again if its kernel caches pages.
func (h *Holder) ReturnAll() {
	h.Return(h.newest)
	h.Pages = false
}
