package mount

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"rfs/internal/door"
	"rfs/raftmeta/attr"
)

// Usage counts requests by user and operation, for the statistics of jobs. Counting takes no lock and allocates nothing, unless a user or an
// operation is new.
type Usage struct{ users table[uint32, userUsage] }

type userUsage struct{ ops table[string, opUsage] }

type opUsage struct{ calls, bytes, time atomic.Int64 }

const (
	// maxUsers is how many users have counts of their own. The others share those of the user id otherUsers.
	maxUsers   = 1000
	otherUsers = ^uint32(0) // also sent by the kernel where it does not tell the user
)

// Add counts a request that moved some bytes of files.
func (u *Usage) Add(uid uint32, op string, bytes int, took time.Duration) {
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
	n.calls.Add(1)
	n.bytes.Add(int64(bytes))
	n.time.Add(int64(took))
}

// table is a map that grows seldom and is read often. Each change makes a copy.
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

// insert returns the value of a key, which is new if there was none.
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

// threadUsers remembers the users of threads. On a mount that can be idmapped, most requests name only their thread, and a look into /proc costs as much as a
// small read.
type threadUsers [1024]atomic.Pointer[threadUser]

type threadUser struct {
	tid, uid uint32
	until    time.Time
}

// userTime is how long a thread's user is trusted: the thread may end, and the kernel uses its number again. rootTime is that for root, whose
// processes become the user of a job after a look at its directory.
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
	if door.OwnProc() {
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

// Counts returns the sums since the beginning.
func (u *Usage) Counts() (out []attr.OpCount) {
	for uid, u := range u.users.all() {
		for op, n := range u.ops.all() {
			out = append(out, attr.OpCount{UID: uid, Op: op, Calls: uint64(n.calls.Load()), Bytes: uint64(n.bytes.Load()), Time: time.Duration(n.time.Load())})
		}
	}
	return out
}

// Usage returns what the mount did since it began, by user and operation. Waits for locks have no time.
func (s *Server) Usage() []attr.OpCount { return s.fs.usage.Counts() }
