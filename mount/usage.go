package mount

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/host"
	"rfs/internal/observe/metrics"
	"rfs/raftmeta/attr"
)

// Usage counts requests by user and operation, for the statistics of jobs. Counting takes no lock and allocates
// nothing, unless a user or an operation is new.
type Usage struct {
	users table[uint32, userUsage]
	jobs  table[string, jobUsage] // the requests in the spaces of jobs, which users leaves out

	mu   sync.Mutex // for those who read the sums
	past userUsage  // the bytes of the jobs that have been dropped, so that no metric falls
}

type jobUsage struct {
	Usage
	calls uint64    // at the last Counts
	since time.Time // when Counts first saw that number
}

// jobTime is how long the sums of an idle job are kept. By then they have long been reported.
const jobTime = 10 * time.Minute

// in returns the sums of a job, or u itself for nil.
func (u *Usage) in(j *job) *Usage {
	if j == nil {
		return u
	}
	x := u.jobs.get(j.name)
	if x == nil {
		x = u.jobs.insert(j.name)
	}
	return &x.Usage
}

type userUsage struct{ ops table[string, opUsage] }

type opUsage struct{ byFUSE, byRing opSums }

type opSums struct{ calls, bytes, time atomic.Int64 }

func (n *opSums) add(calls, bytes int, took time.Duration) {
	n.calls.Add(int64(calls))
	n.bytes.Add(int64(bytes))
	n.time.Add(int64(took))
}

const (
	// maxUsers is how many users get their own counters. Any further users are counted together under otherUsers.
	maxUsers   = 1000
	otherUsers = ^uint32(0) // also the id that the kernel sends when it omits the user
)

// Add counts one FUSE request, with the file bytes that it transferred and its duration.
func (u *Usage) Add(uid uint32, op string, bytes int, took time.Duration) {
	u.of(uid, op).byFUSE.add(1, bytes, took)
}

// of returns the sums of a user's operation.
func (u *Usage) of(uid uint32, op string) *opUsage {
	x := u.users.get(uid)
	if x == nil && u.users.size() >= maxUsers {
		uid = otherUsers
		x = u.users.get(uid)
	}
	if x == nil {
		x = u.users.insert(uid)
	}
	n := x.ops.get(op)
	if n == nil {
		n = x.ops.insert(op)
	}
	return n
}

// table is a copy-on-write map, for data that is read often and rarely grows.
type table[K comparable, V any] struct {
	grow sync.Mutex
	m    atomic.Pointer[map[K]*V]
}

func (t *table[K, V]) all() map[K]*V {
	if m := t.m.Load(); m != nil {
		return *m
	}
	return nil
}

func (t *table[K, V]) size() int  { return len(t.all()) }
func (t *table[K, V]) get(k K) *V { return t.all()[k] }

// insert returns the value for a key, and creates it if necessary.
func (t *table[K, V]) insert(k K) *V {
	t.grow.Lock()
	defer t.grow.Unlock()
	if v := t.get(k); v != nil {
		return v
	}
	m := maps.Clone(t.all())
	if m == nil {
		m = map[K]*V{}
	}
	m[k] = new(V)
	t.m.Store(&m)
	return m[k]
}

func (t *table[K, V]) remove(k K) {
	t.grow.Lock()
	defer t.grow.Unlock()
	m := maps.Clone(t.all())
	delete(m, k)
	t.m.Store(&m)
}

// threadUsers remembers the users of threads. On a mount that can be idmapped, most requests name only their thread,
// and a look into /proc costs as much as a small read.
type threadUsers [1024]atomic.Pointer[threadUser]

type threadUser struct {
	tid, uid uint32
	until    time.Time
}

// userTime is how long a thread's user is cached, since thread ids are reused. Root gets the shorter rootTime, because
// a job's launcher accesses the job's directory as root and then changes its user.
const userTime, rootTime = 10 * time.Second, 100 * time.Millisecond

// of returns the user for whom the kernel sent a request.
func (us *threadUsers) of(uid, tid uint32, now time.Time) uint32 {
	if uid != otherUsers || tid == 0 {
		return uid
	}
	slot := &us[tid%uint32(len(us))]
	if u := slot.Load(); u != nil && u.tid == tid && now.Before(u.until) {
		return u.uid
	}
	u := &threadUser{tid: tid, uid: otherUsers, until: now.Add(userTime)}
	if host.OwnProc() {
		if found, ok := fileUser(tid); ok {
			u.uid = found
		}
	}
	if u.uid == 0 {
		u.until = now.Add(rootTime)
	}
	slot.Store(u)
	return u.uid
}

// Counts returns the totals so far, by job, user and operation, and separately for FUSE and rings. It drops those of a
// job that has been idle for 10 minutes.
func (u *Usage) Counts() []attr.OpCount {
	u.mu.Lock()
	defer u.mu.Unlock()
	out := u.countsFor("")
	for name, x := range u.jobs.all() {
		counts, calls := x.countsFor(name), uint64(0)
		for _, n := range counts {
			calls += n.Calls
		}
		if calls != x.calls || calls == 0 {
			x.calls, x.since = calls, time.Now()
		}
		if time.Since(x.since) < jobTime {
			out = append(out, counts...)
			continue
		}
		u.jobs.remove(name)
		for _, op := range measuredOps {
			x.addBytes(op, u.past.ops.insert(op))
		}
	}
	return out
}

func (u *Usage) countsFor(job string) (out []attr.OpCount) {
	for uid, u := range u.users.all() {
		for op, n := range u.ops.all() {
			for way, n := range map[string]*opSums{"": &n.byFUSE, "ring": &n.byRing} {
				if calls := n.calls.Load(); calls > 0 {
					out = append(out, attr.OpCount{UID: uid, Op: op, Way: way, For: job, Calls: uint64(calls), Bytes: uint64(n.bytes.Load()), Time: time.Duration(n.time.Load())})
				}
			}
		}
	}
	return out
}

var measuredOps = [...]string{"read", "write"}

// measure emits the bytes read and written through FUSE and through rings.
func (u *Usage) measure(emit metrics.Emit) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, op := range measuredOps {
		var sum opUsage
		u.addBytes(op, &sum)
		emit("rfs_mount_bytes_total", float64(sum.byFUSE.bytes.Load()), "fuse", op)
		emit("rfs_mount_bytes_total", float64(sum.byRing.bytes.Load()), "ring", op)
	}
}

// addBytes adds the bytes of an operation to sum, for all users and jobs.
func (u *Usage) addBytes(op string, sum *opUsage) {
	add := func(x *userUsage) {
		if n := x.ops.get(op); n != nil {
			sum.byFUSE.bytes.Add(n.byFUSE.bytes.Load())
			sum.byRing.bytes.Add(n.byRing.bytes.Load())
		}
	}
	add(&u.past)
	for _, x := range u.users.all() {
		add(x)
	}
	for _, x := range u.jobs.all() {
		x.addBytes(op, sum)
	}
}

// Usage returns the mount's request counts by user, operation and path (FUSE or ring). Time spent waiting for locks is
// not counted.
func (s *Server) Usage() []attr.OpCount { return s.fs.usage.Counts() }
