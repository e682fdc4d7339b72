package grant

import (
	"slices"
	"testing"
	"time"
)

// A holder is a session's side of one grant.
type holder struct {
	tries Tries
	pause Pause
	file  Holder
}

var (
	triesRules = map[string]*Rule[int64]{"changes": ForChanges, "locks": ForLocks}
	pauseRules = map[string]*Rule[time.Duration]{"reading": ForReading, "file": ForFile, "idle": ForIdle}
)

// handleTries has the events of a back-off that counts uses. Each but the first may be repeated (times=n).
func (w *world) handleTries(a args) {
	t := &w.holder.tries
	if r := triesRules[a.words[0]]; r != nil {
		*t = NewTries(r)
	}
	var asks []int
	for range a.number("times", 1) {
		switch a.words[0] {
		case "refused":
			t.Refused()
		case "recalled":
			t.Lasted(int64(a.number("uses", 0)))
		case "granted":
			t.Reset()
		}
		t.Recount()
		n := 1
		for !t.Use() {
			n++
		}
		asks = append(asks, n)
	}
	w.say("asks at use %v", asks)
}

// handlePause has the events of a back-off in time.
func (w *world) handlePause(a args) {
	p := &w.holder.pause
	switch a.words[0] {
	case "again": // a pause begins, each time a while after the last one was over
		var lengths []time.Duration
		for range a.number("times", 1) {
			w.now = w.now.Add(p.Length() + a.duration(1))
			p.Adapt(w.now)
			p.Begin(w.now)
			lengths = append(lengths, p.Length())
		}
		w.say("pauses %v", lengths)
	case "over":
		w.say("%v", p.Over(w.now))
	default:
		*p = NewPause(pauseRules[a.words[0]])
	}
}

// handleHolder has the events of a session's leases of one file.
func (w *world) handleHolder(a args) {
	h, number := &w.holder.file, a.number("number", 0)
	switch a.words[0] {
	case "new":
		*h = NewHolder()
	case "set":
		taken := h.Set(Mode(a.index(1, modeNames)), number, w.now)
		w.say("taken: %v, mode %s", taken, modeNames[h.Mode])
	case "begin-use":
		w.say("asks first: %v", h.BeginUse())
	case "end-use":
		h.EndUse(func() time.Time { return w.now })
	case "reach-end":
		h.ReachEnd()
	case "request":
		h.BeginRequest()
	case "granted", "failed":
		granted := uint64(0)
		if a.has("granted") {
			granted = h.Number + 1
		}
		h.EndRequest(granted, w.now)
	case "give-up":
		h.GiveUp(w.now)
	case "leased":
		w.say("held: %v", h.Leased(number, time.Duration(a.number("through-ms", 0))*time.Millisecond, w.now))
	case "return":
		h.Return(number)
	case "return-all":
		h.ReturnAll()
		w.say("returned up to %d, %d times", h.Returned, h.Returns)
	default:
		ask := map[string]func(time.Time) bool{"regain?": h.MayRegain, "unused?": h.Unused, "through?": h.WritesThrough, "alone?": h.AskAlone}
		w.say("%v", ask[a.words[0]](w.now))
	}
}

func TestTransit(t *testing.T) {
	var x Transit
	x.Cross() // nothing is under way
	var valid []bool
	for _, cross := range []bool{false, true, false} {
		x.Begin()
		arrived := x.Arrived()
		if cross {
			x.Cross()
		}
		valid = append(valid, x.UnderWay() && x.End() && !x.UnderWay())
		<-arrived
	}
	if !slices.Equal(valid, []bool{true, false, true}) || !x.End() {
		t.Errorf("valid: %v", valid)
	}
}
