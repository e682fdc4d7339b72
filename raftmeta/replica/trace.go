package replica

import (
	"context"
	"strings"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/observe/trace"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// Mounts report their slow operations with each poll for events. The replica keeps them in memory even after it loses
// the leadership, because elections are a cause of slow operations.

// keepSlowOps stores the slow operations reported in a poll.
func (r *Replica) keepSlowOps(m *metapb.EventsRequest) {
	id, all := rfs.SessionID(m.GetSession()), m.GetSlowOps()
	for _, x := range all[:min(len(all), trace.MaxReports)] {
		began := trace.Now() - time.Duration(x.GetAge()+m.GetDelayed())
		report := trace.Report{ID: x.GetId(), Began: began, Took: time.Duration(x.GetTook()), Failed: x.GetFailed(), Op: x.GetOp()}
		r.slowOps.Add(trace.ClientOp{Report: report, Client: r.st.SessionName(id), Job: r.st.JobOf(id)})
	}
}

// maxSlowBytes bounds the operations of an answer, which must fit a payload.
const maxSlowBytes = 3 << 20

// listSlowOps answers with the slowest operations. The leader first asks the clients for fresh reports.
func (r *Replica) listSlowOps(ctx context.Context, q *metapb.ListSlowOps) *metapb.Response {
	if l := r.lead.Load(); l != nil {
		l.askReports()
		pause.For(ctx, askTime)
	}
	now, rep, size := trace.Now(), &metapb.Response{}, 0
	for _, x := range r.slowOps.Find(int(q.GetMost()), func(x *trace.ClientOp) bool { return isAskedFor(x, q, now) }) {
		if size += len(x.Op) + len(x.Client) + len(x.Job); size > maxSlowBytes {
			break
		}
		rep.SlowOps = append(rep.SlowOps, &metapb.SlowOp{Id: x.ID, Age: int64(now - x.Began), Took: int64(x.Took), Failed: x.Failed, Op: x.Op, Client: x.Client, Job: x.Job})
	}
	return rep
}

func isAskedFor(x *trace.ClientOp, q *metapb.ListSlowOps, now time.Duration) bool {
	if q.GetId() != 0 {
		return x.ID == q.GetId()
	}
	return x.Took >= trace.SlowOp &&
		(q.GetWithin() == 0 || now-x.Began-x.Took <= time.Duration(q.GetWithin())) &&
		(q.GetJob() == "" || x.Job == q.GetJob()) &&
		(q.GetHost() == "" || isOnHost(x.Client, q.GetHost()))
}

// isOnHost reports whether the name of a session, HOST:PROCESS, is name or begins with that host. The domain of the
// host may be left out.
func isOnHost(session, name string) bool {
	rest, ok := strings.CutPrefix(strings.ToLower(session), strings.ToLower(name))
	return ok && (rest == "" || rest[0] == ':' || rest[0] == '.')
}

// blame attributes the waiting time of a traced request to the recall from the first holder or, without holders, to
// the leader's queue.
func (l *lead) blame(ctx context.Context, held []state.Grant) {
	if t := trace.TimerOf(ctx); len(held) > 0 {
		t.Recall(l.r.st.SessionName(held[0].Session))
	} else {
		t.Enter(trace.Queue)
	}
}
