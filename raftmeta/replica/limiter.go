package replica

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/kinds"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/state"
)

// A limiter carries out `rfs job limit` on the leader. It delays requests itself. Bandwidth is enforced by the clients,
// which get their parts with the answers to their polls (bandwidth.go).
type limiter struct {
	st   *state.Machine
	news watch[uint32] // the limits of a job's sessions have changed; by fair.Key.Job % newsGroups

	mu       sync.Mutex
	now      atomic.Pointer[limitSet]     // is read without mu
	gateways map[rfs.SessionID][]fair.Key // the limited jobs for which a session has reported work
}

// newsGroups bounds the channels of limiter.news. Jobs that share one merely poll once more.
const newsGroups = 1024

// A limitSet is immutable.
type limitSet struct {
	from  *state.RateLimits
	of    map[fair.Key]*limit
	users []fair.Key // sorted
	stamp uint64     // of the users' limits

	// jobs has all limited jobs, sorted, if they fit into an answer. Sessions without a job then know each limit before
	// they begin to work in that space.
	jobs      []fair.Key
	jobsStamp uint64
}

// listJobs sets jobs and jobsStamp.
func (set *limitSet) listJobs() {
	room := gatewayBytes
	for k, x := range set.of {
		if k.Job != 0 {
			set.jobs, set.jobsStamp, room = append(set.jobs, k), set.jobsStamp+x.stamp, room-limitBytes-len(x.GetJob())
		}
	}
	if room < 0 {
		set.jobs, set.jobsStamp = nil, 0
	}
	slices.SortFunc(set.jobs, func(a, b fair.Key) int { return cmp.Compare(a.Job, b.Job) })
}

// A limit lasts until its rates change.
type limit struct {
	*metapb.RateLimit
	stamp    uint64
	ctx      context.Context // ends with the limit
	end      context.CancelFunc
	gate     fair.Gate // admits the request that waits for the next token
	ops      *rate.Limiter
	division division
}

func (lm *limiter) init(st *state.Machine) {
	lm.st, lm.gateways = st, map[rfs.SessionID][]fair.Key{}
	lm.now.Store(new(limitSet))
	lm.follow(nil)
}

// follow adopts the limits of the state, and wakes the polls of the sessions that a change concerns.
func (lm *limiter) follow(ended []rfs.SessionID) {
	lm.mu.Lock()
	defer lm.mu.Unlock()
	for _, id := range ended {
		delete(lm.gateways, id)
	}
	old, from := lm.now.Load(), lm.st.RateLimits()
	if old.from == from {
		return
	}
	set := &limitSet{from: from, of: map[fair.Key]*limit{}}
	for k, x := range from.Of {
		if set.of[k] = old.of[k]; set.of[k] == nil || set.of[k].RateLimit != x {
			set.of[k] = newLimit(x)
			defer lm.news.wake(k.Job % newsGroups)
		}
		if k.Job == 0 {
			set.users, set.stamp = append(set.users, k), set.stamp+set.of[k].stamp
		}
	}
	slices.SortFunc(set.users, func(a, b fair.Key) int { return cmp.Compare(a.User, b.User) })
	set.listJobs()
	lm.now.Store(set)
	for k, x := range old.of {
		if set.of[k] != x {
			x.end()
			lm.news.wake(k.Job % newsGroups)
		}
	}
	if set.stamp != old.stamp {
		lm.news.wakeAll()
	} else if set.jobsStamp != old.jobsStamp {
		lm.news.wake(0)
	}
}

func newLimit(x *metapb.RateLimit) *limit {
	h := fnv.New64a()
	fmt.Fprintln(h, x.GetJob(), x.GetUid(), x.GetOps(), x.GetBandwidth())
	burst := int(min(x.GetOps()/10, 1<<20)) + 1
	l := &limit{RateLimit: x, stamp: h.Sum64(), ops: rate.NewLimiter(rate.Limit(x.GetOps()), burst)}
	l.ctx, l.end = context.WithCancel(context.Background())
	l.division.total = float64(x.GetBandwidth())
	return l
}

// isLimited reports whether the request's job or user has a limit of requests.
func (t *ticket) isLimited() bool {
	of := t.r.st.RateLimits().Of
	return of[fair.Key{Job: t.key.Job}].GetOps() > 0 || of[fair.Key{User: t.key.User}].GetOps() > 0
}

// pace delays a request by the limits of its job and its user. It returns nil, or else the request's answer.
func (lm *limiter) pace(ctx context.Context, t *ticket) *metapb.Response {
	if !t.isLimited() || !kinds.CountsAsOp(t.m) {
		return nil
	}
	return t.wait(ctx, func(ctx context.Context) error {
		for _, k := range [...]fair.Key{{Job: t.key.Job}, {User: t.key.User}} {
			for x := lm.now.Load().of[k]; x != nil && x.GetOps() > 0 && !t.answers; x = lm.now.Load().of[k] {
				if x.await(ctx, t.key) {
					break
				}
				if ctx.Err() != nil {
					return ctx.Err()
				}
			}
		}
		return nil
	})
}

// await waits for a token. It reports false if ctx or the limit ends first.
func (l *limit) await(ctx context.Context, k fair.Key) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(l.ctx, cancel)()
	if l.gate.Enter(ctx, k, 1) != nil {
		return false
	}
	defer l.gate.Leave(k, 1)
	token := l.ops.Reserve()
	if d := token.Delay(); d > 0 && !pause.For(ctx, d) {
		token.Cancel()
		return false
	}
	return true
}

// polled takes in the report of a poll, which covers the time since the last one. It returns how long the answer may
// wait, and a channel that is closed when the session's limits change.
func (lm *limiter) polled(m *metapb.EventsRequest, since time.Duration, isNew bool) (time.Duration, <-chan struct{}) {
	id, within := rfs.SessionID(m.GetSession()), time.Duration(m.GetWait())
	if attr.VersionFrom(m.GetVersion()) < withLimits {
		return within, nil
	}
	own := lm.st.KeyOf(id)
	news := lm.news.on(own.Job % newsGroups)
	set := lm.now.Load()
	keys, stamp := lm.concern(set, m, own)
	for _, k := range keys {
		bytes := int64(0)
		if isNew {
			bytes = bytesOf(m, own, k)
		}
		if x := set.of[k]; x.GetBandwidth() > 0 && x.division.report(id, bytes, since, time.Now()) {
			within = min(within, divideEvery)
		}
	}
	if stamp != m.GetLimitsStamp() {
		within = 0
	}
	return within, news
}

// partsOf returns the limits for the answer to a poll, and their stamp.
func (lm *limiter) partsOf(m *metapb.EventsRequest) (parts []*metapb.RateLimit, stamp uint64) {
	id, set := rfs.SessionID(m.GetSession()), lm.now.Load()
	if len(set.of) == 0 {
		return nil, 0
	}
	keys, stamp := lm.concern(set, m, lm.st.KeyOf(id))
	for _, k := range keys {
		x := set.of[k]
		p := &metapb.RateLimit{Job: x.GetJob(), Uid: x.GetUid(), Ops: x.Ops}
		if x.GetBandwidth() > 0 {
			p.Bandwidth = new(x.division.partOf(id, time.Now(), func() int { return lm.clientsOf(x) }))
		}
		parts = append(parts, p)
	}
	return parts, stamp
}

// likelyClients is on how many clients a user, or a job without mounts of its own, is expected to begin at once.
const likelyClients = 16

// clientsOf estimates among how many clients a bandwidth must be divided before they have reported.
func (lm *limiter) clientsOf(x *limit) int {
	if n := lm.st.JobClients()[x.GetJob()]; x.GetJob() != "" && n > 0 {
		return n
	}
	return min(lm.st.Summary().Sessions, likelyClients)
}

// gatewayBytes bounds the part of an answer that the limits of a gateway's jobs take, each with about limitBytes and
// its name.
const gatewayBytes, limitBytes = 1024, 24

// concern returns the keys of the limits that a session must know: those of all users, that of its own job, and those
// of the jobs for which it may work as a gateway or a common mount. If these are too many, it gets those for which it has
// reported work, and the stamp leaves them out.
func (lm *limiter) concern(set *limitSet, m *metapb.EventsRequest, own fair.Key) (keys []fair.Key, stamp uint64) {
	if k := (fair.Key{Job: own.Job}); set.of[k] != nil {
		return append(slices.Clip(set.users), k), set.stamp + set.of[k].stamp
	}
	lm.mu.Lock()
	defer lm.mu.Unlock()
	id, room := rfs.SessionID(m.GetSession()), gatewayBytes
	add := func(k fair.Key) {
		if x := set.of[k]; x != nil && room > 0 && !slices.Contains(keys, k) {
			keys, room = append(keys, k), room-limitBytes-len(x.GetJob())
		}
	}
	for _, n := range m.GetCounts() {
		add(fair.Key{Job: fair.Job(n.GetJob())})
	}
	for _, k := range lm.gateways[id] {
		add(k)
	}
	if len(keys) > 0 {
		lm.gateways[id] = keys
	}
	if own.Job == 0 && set.jobs != nil {
		return slices.Concat(set.users, set.jobs), set.stamp + set.jobsStamp
	}
	return slices.Concat(set.users, keys), set.stamp
}

// bytesOf returns the bytes in a session's report that count for the limit k.
func bytesOf(m *metapb.EventsRequest, own, k fair.Key) (bytes int64) {
	limit := fair.Limit{User: k.User, Job: k.Job}
	for _, n := range m.GetCounts() {
		if limit.Covers(fair.Key{User: fair.User(n.GetUid()), Job: fair.Job(n.GetJob())}.Or(own)) {
			bytes += int64(n.GetBytes())
		}
	}
	if len(m.GetCounts()) == 0 && limit.Covers(own) { // a client without a mount has only flows
		for _, f := range m.GetFlows() {
			bytes += f.GetRead() + f.GetWritten()
		}
	}
	return bytes
}
