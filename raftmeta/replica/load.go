package replica

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Mounts count the requests of their programs by user and operation, and report them with each poll for events. The
// leader adds them up by job, in memory: a new leader begins with nothing. For `rfs job top` it answers all polls at
// once, so that the clients report what is new.

const (
	// loadTime is the time constant of the exponential moving average of the rates.
	loadTime = 5 * time.Second
	// idleTime is how long a job is still shown after its last request.
	idleTime = 10 * time.Minute
	// askTime is how long the leader waits for the clients' reports. The minimum interval between two requests for
	// reports is askTime plus askPause per session.
	askTime, askPause = 200 * time.Millisecond, 100 * time.Microsecond
	// maxLoads bounds the sums in memory. The sums that have been idle longest are evicted first.
	maxLoads = 100_000
	// maxJobSeries bounds the sums that are exported as metrics, and maxMetered bounds the exported jobs.
	maxJobSeries, maxMetered = 1000, 100
)

// loadKey names a sum.
type loadKey struct {
	job string
	uid uint32
	op  string
}

// load has the totals of one kind of operation, and their exponentially decaying recent part.
type load struct {
	calls, bytes uint64
	time         time.Duration
	recent       work
	at           time.Time // when recent was last updated
}

// work has calls, their bytes, and their time in seconds.
type work struct{ calls, bytes, time float64 }

// recentAt returns the recent part at a later time.
func (l *load) recentAt(now time.Time) work {
	f := math.Exp(-now.Sub(l.at).Seconds() / loadTime.Seconds())
	return work{l.recent.calls * f, l.recent.bytes * f, l.recent.time * f}
}

// add adds a client's report. part is the fraction of the report that counts as recent.
func (l *load) add(x *metapb.OpCount, part float64, now time.Time) {
	took := time.Duration(x.GetTime())
	l.calls, l.bytes, l.time = l.calls+x.GetCalls(), l.bytes+x.GetBytes(), l.time+took
	r := l.recentAt(now)
	l.recent, l.at = work{r.calls + part*float64(x.GetCalls()), r.bytes + part*float64(x.GetBytes()), r.time + part*took.Seconds()}, now
}

// recentPart assumes that work was spread evenly over an interval, and returns the fraction that has not decayed by
// the interval's end.
func recentPart(over time.Duration) float64 {
	if over <= 0 {
		return 1
	}
	x := over.Seconds() / loadTime.Seconds()
	return -math.Expm1(-x) / x
}

// loads are the sums of all jobs. The zero value is ready.
type loads struct {
	mu    sync.Mutex
	sums  map[loadKey]*load
	asked time.Time // when the clients were asked for reports
}

// add adds a client's report, which covers the interval from now-over to now.
func (l *loads) add(job string, report []*metapb.OpCount, over time.Duration, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.sums == nil {
		l.sums = map[loadKey]*load{}
	}
	part := recentPart(over)
	for _, x := range report {
		k := loadKey{cmp.Or(job, x.GetJob()), x.GetUid(), x.GetOp()}
		s := l.sums[k]
		if s == nil {
			dropIdleSums(l.sums, func(s *load) time.Time { return s.at })
			s = &load{at: now}
			l.sums[k] = s
		}
		s.add(x, part, now)
	}
}

// top returns the sums of the recently active jobs, highest load first. most limits the number of jobs; 0 means no
// limit.
func (l *loads) top(most int, now time.Time) (out []attr.JobLoad) {
	l.mu.Lock()
	heavy, active := map[string]float64{}, map[string]bool{}
	for k, s := range l.sums {
		heavy[k.job] += s.recentAt(now).time
		if now.Sub(s.at) <= idleTime {
			active[k.job] = true
		}
	}
	jobs := slices.SortedFunc(maps.Keys(active), func(a, b string) int { return cmp.Or(cmp.Compare(heavy[b], heavy[a]), cmp.Compare(a, b)) })
	if most > 0 && most < len(jobs) {
		jobs = jobs[:most]
	}
	rank := map[string]int{}
	for i, j := range jobs {
		rank[j] = i + 1
	}
	for k, s := range l.sums {
		if rank[k.job] > 0 {
			r := s.recentAt(now)
			out = append(out, attr.JobLoad{
				Job: k.job, OpCount: attr.OpCount{UID: k.uid, Op: k.op, Calls: s.calls, Bytes: s.bytes, Time: s.time},
				CallRate: r.calls / loadTime.Seconds(), ByteRate: r.bytes / loadTime.Seconds(), Load: r.time / loadTime.Seconds(),
			})
		}
	}
	l.mu.Unlock()
	slices.SortFunc(out, func(a, b attr.JobLoad) int {
		return cmp.Or(cmp.Compare(rank[a.Job], rank[b.Job]), cmp.Compare(b.Load, a.Load), cmp.Compare(a.UID, b.UID), cmp.Compare(a.Op, b.Op))
	})
	return out
}

// JobLoads returns what the clients of the heaviest jobs did, for metrics: a bounded number of sums, and none on a
// replica that does not lead.
func (r *Replica) JobLoads() []attr.JobLoad {
	l := r.lead.Load()
	if l == nil {
		return nil
	}
	all := l.loads.top(maxMetered, time.Now())
	return all[:min(len(all), maxJobSeries)]
}

// mayAsk reports whether the clients may be asked for reports again, and if so records the time.
func (l *loads) mayAsk(sessions int, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now.Sub(l.asked) < askTime+askPause*time.Duration(sessions) {
		return false
	}
	l.asked = now
	return true
}

// askReports answers all polls, so that the clients report what is new. It does nothing if they were just asked.
func (l *lead) askReports() {
	if l.loads.mayAsk(l.r.st.Summary().Sessions, time.Now()) {
		l.reports.wake(struct{}{})
	}
}

// topJobs returns the current activity of the jobs with the highest load.
func (l *lead) topJobs(ctx context.Context, op *metapb.TopJobs) *metapb.Response {
	if no := l.r.lacks(withJobLoads); no != nil {
		return no
	}
	l.askReports()
	pause.For(ctx, askTime)
	clients, rep := l.r.st.JobClients(), &metapb.Response{}
	for _, x := range l.loads.top(int(op.GetMost()), time.Now()) {
		rep.Loads = append(rep.Loads, &metapb.JobLoad{
			Job: x.Job, Count: &metapb.OpCount{Uid: x.UID, Op: x.Op, Calls: x.Calls, Bytes: x.Bytes, Time: int64(x.Time)},
			Calls: x.CallRate, Bytes: x.ByteRate, Load: x.Load, Clients: uint32(clients[x.Job]),
		})
	}
	if op.GetHistory() {
		rep.History = l.history.until(time.Now())
	}
	return rep
}
