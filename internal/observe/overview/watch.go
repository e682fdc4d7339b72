package overview

import (
	"slices"
	"time"

	"rfs/raftmeta/attr"
)

// A Watch polls the cluster. The leader's own rates are averages that lag by about five seconds, so a Watch computes
// fresher ones from the change in the leader's totals between two polls. The zero value is ready to use.
type Watch struct {
	at   time.Time      // when last was fetched; zero before the first answer
	last []attr.JobLoad // the previous answer, with the rates that were shown
}

type loadKey struct {
	job string
	uid uint32
	op  string
}

const (
	// leaderAverage is the time over which the leader averages.
	leaderAverage = 5 * time.Second
	// Rates are computed over at least minSpan, plus clientSpan for each client, because clients report less often
	// when there are many.
	minSpan, clientSpan = 500 * time.Millisecond, 200 * time.Microsecond
)

// recent returns the loads with rates computed since the previous poll. The first poll uses the leader's rates.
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

// setRates computes the rates of x from the growth of its totals since old. old is zero if the previous answer did
// not include x.
func setRates(x *attr.JobLoad, old attr.OpCount, span time.Duration) {
	part := 1 / span.Seconds()
	switch {
	case x.Calls < old.Calls || x.Bytes < old.Bytes || x.Time < old.Time: // a new leader has restarted the totals
		old = attr.OpCount{}
	case old.Calls == 0 && x.CallRate*leaderAverage.Seconds() < float64(x.Calls)/2:
		// The previous answer omitted this job as idle or light, so most of its calls are old. Estimate the recent
		// ones from the leader's average.
		recent := max(leaderAverage.Seconds()*part, 1)
		x.CallRate, x.ByteRate, x.Load = x.CallRate*recent, x.ByteRate*recent, x.Load*recent
		return
	}
	x.CallRate, x.ByteRate, x.Load = float64(x.Calls-old.Calls)*part, float64(x.Bytes-old.Bytes)*part, (x.Time-old.Time).Seconds()*part
}
