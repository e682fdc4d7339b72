package replica

import (
	"sync"
	"time"

	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

const (
	// periods is the length of the history: an hour.
	periods = int64(time.Hour / attr.PeriodTime)
	// reportLag is the delay before a finished period is shown, because clients report only when they poll for events.
	reportLag = 3 * time.Second
)

// history records the activity of all mounts for each period of the last hour.
type history struct {
	began time.Time

	mu   sync.Mutex
	ring [periods]period
}

type period struct {
	number                     int64 // since 1970
	calls, read, written, time float64
}

func periodOf(t time.Time) int64 { return t.UnixNano() / int64(attr.PeriodTime) }

func beginOf(number int64) time.Time { return time.Unix(0, number*int64(attr.PeriodTime)) }

// add spreads a report evenly over the interval from now-over to now.
func (h *history) add(report []*metapb.OpCount, over time.Duration, now time.Time) {
	var sum period
	for _, x := range report {
		sum.calls, sum.time = sum.calls+float64(x.GetCalls()), sum.time+time.Duration(x.GetTime()).Seconds()
		switch x.GetOp() {
		case "read":
			sum.read += float64(x.GetBytes())
		case "write":
			sum.written += float64(x.GetBytes())
		}
	}
	over = min(max(over, 1), time.Hour-attr.PeriodTime)
	from := now.Add(-over)
	h.mu.Lock()
	defer h.mu.Unlock()
	for n := periodOf(from); n <= periodOf(now); n++ {
		p := &h.ring[n%periods]
		if p.number != n {
			*p = period{number: n}
		}
		part := float64(min(beginOf(n+1).Sub(from), over)-max(beginOf(n).Sub(from), 0)) / float64(over)
		p.calls, p.read, p.written, p.time = p.calls+part*sum.calls, p.read+part*sum.read, p.written+part*sum.written, p.time+part*sum.time
	}
}

// until returns the periods that ended at least reportLag before now, the oldest first.
func (h *history) until(now time.Time) (all []*metapb.Period) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for n := max(periodOf(h.began), periodOf(now)-periods+1); n < periodOf(now.Add(-reportLag)); n++ {
		x := &metapb.Period{End: beginOf(n + 1).UnixNano()}
		if p := &h.ring[n%periods]; p.number == n {
			x.Calls, x.Read, x.Written, x.Seconds = p.calls, p.read, p.written, p.time
		}
		all = append(all, x)
	}
	return all
}
