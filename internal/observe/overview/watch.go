package overview

import (
	"slices"
	"time"

	"rfs/raftmeta/attr"
)

// A Watch asks again and again. The leader's rates are averages that take five seconds to follow a program. A Watch has those of
// the time since its last question instead, from the differences of the leader's sums. The zero value is ready.
type Watch struct {
	at   time.Time      // of last; zero before the first answer
	last []attr.JobLoad // with the rates that were shown
}

type loadKey struct {
	job string
	uid uint32
	op  string
}

const (
	// leaderAverage is the time over which the leader averages.
	leaderAverage = 5 * time.Second
	// A difference spans at least minSpan, and clientSpan more for each client: the leader has many clients report less often.
	minSpan, clientSpan = 500 * time.Millisecond, 200 * time.Microsecond
)

// recent returns the loads with the rates since the last answer. The first answer keeps the leader's.
func (w *Watch) recent(loads []attr.JobLoad, clients uint64, now time.Time) []attr.JobLoad {
	span := now.Sub(w.at)
	if span < minSpan+clientSpan*time.Duration(clients) {
		return w.last
	}
	if loads = slices.Clone(loads); !w.at.IsZero() {
		before := map[loadKey]attr.OpCount{}
		for _, x := range w.last {
			before[loadKey{x.Job, x.UID, x.Op}] = x.OpCount
		}
		for i := range loads {
			x := &loads[i]
			setRates(x, before[loadKey{x.Job, x.UID, x.Op}], span)
		}
	}
	w.last, w.at = loads, now
	return loads
}

// setRates gives x the rates since it had the sums old. These are zero if the last answer lacked x.
func setRates(x *attr.JobLoad, old attr.OpCount, span time.Duration) {
	part := 1 / span.Seconds()
	switch {
	case x.Calls < old.Calls || x.Bytes < old.Bytes || x.Time < old.Time: // a new leader has begun its sums anew
		old = attr.OpCount{}
	case old.Calls == 0 && x.CallRate*leaderAverage.Seconds() < float64(x.Calls)/2:
		// Most of the calls are old, since the job was idle or too light for the last answer. The average knows how many are not.
		recent := max(leaderAverage.Seconds()*part, 1)
		x.CallRate, x.ByteRate, x.Load = x.CallRate*recent, x.ByteRate*recent, x.Load*recent
		return
	}
	x.CallRate, x.ByteRate, x.Load = float64(x.Calls-old.Calls)*part, float64(x.Bytes-old.Bytes)*part, (x.Time-old.Time).Seconds()*part
}
