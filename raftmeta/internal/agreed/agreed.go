// Package agreed owns the time of a Raft group. The leader takes every stamp, deadline and expiry from here, and none
// from its host's clock.
//
// The leader reads the clocks of all voters every few seconds, and carries them forward on its monotonic clock.
// A majority vouches for two bounds, which coincide when an odd number of voters have all answered:
//
//	readings of five voters    1970    12:00    12:01    next year    (silent)
//	                                     |        |
//	three say that it is at least  ------+        +------  three say that it is at most
//
// So a minority of wrong clocks can move the bounds apart, but cannot move either past the right time. A deadline
// counts from the upper bound and expires by the lower one: in doubt, things are kept for longer.
//
// A lone voter has nobody to ask, and compares its clock with its own past (lone.go).
//
// Nothing here is replicated, so it works at every cluster version and beside replicas of earlier releases.
package agreed

import (
	"slices"
	"time"
)

// Time is what a leader knows of the present, in ns since 1970. Passed <= Earliest <= Latest; usually all are equal.
type Time struct {
	// Passed has surely passed, so deadlines expire by it. It is 0 until a majority has answered, and lags behind
	// Earliest while a lone voter distrusts its clock.
	Passed int64
	// Earliest and Latest bound the stamp of an event. Deadlines count from Latest.
	Earliest, Latest int64
}

// At returns the Time of voters whose clocks all show t.
func At(t time.Time) Time { return Time{t.UnixNano(), t.UnixNano(), t.UnixNano()} }

// Disputed reports whether the voters lack a majority for one time.
func (t Time) Disputed() bool { return t.Passed == 0 || t.Earliest != t.Latest }

// Stamp returns the time of a command whose sender's clock showed sent. In a dispute, that clock breaks the tie.
func (t Time) Stamp(sent int64) int64 {
	if t.Passed == 0 || sent == 0 {
		return max(t.Latest, sent)
	}
	return clamp(sent, t.Earliest, t.Latest)
}

// tolerance is how far two clocks may differ and still agree.
const tolerance = time.Minute

// vote returns the Time by the readings of some of the voters. They include own, the leader's. It sorts them.
func vote(own int64, readings []int64, voters int) Time {
	majority := voters/2 + 1
	if len(readings) < majority {
		return Time{0, own, own}
	}
	slices.Sort(readings)
	earliest, latest := readings[len(readings)-majority], readings[majority-1]
	if latest-earliest <= int64(tolerance) {
		now := clamp(own, earliest, latest)
		return Time{now, now, now}
	}
	return Time{earliest, earliest, latest}
}

func clamp(x, least, most int64) int64 { return min(max(x, least), most) }

// A reading is what another voter's clock showed between two moments of the leader's monotonic clock.
type reading struct {
	shown           int64
	asked, answered time.Time
}

// at returns what that clock shows now. Within the round trip's uncertainty it favours own, the leader's clock, so
// that synchronized clocks give a time without jitter.
func (r reading) at(now time.Time, own int64) int64 {
	return clamp(own, r.shown+int64(now.Sub(r.answered)), r.shown+int64(now.Sub(r.asked)))
}
