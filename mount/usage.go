package mount

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs/raftmeta/attr"
)

// Usage counts requests by user and operation, for the statistics of jobs. Counting takes no lock and allocates nothing, unless a user or an
// operation is new.
type Usage struct {
	users sync.Map     // by user id, a *sync.Map from operations to their *opUsage
	count atomic.Int64 // of users
}

type opUsage struct{ calls, bytes, time atomic.Int64 }

const (
	// maxUsers is how many users have counts of their own. The others share those of the user id otherUsers.
	maxUsers   = 1000
	otherUsers = ^uint32(0) // also sent by the kernel where it does not tell the user
)

// Add counts a request that moved some bytes of files.
func (u *Usage) Add(uid uint32, op string, bytes int, took time.Duration) {
	ops := u.opsOf(uid)
	x, ok := ops.Load(op)
	if !ok {
		x, _ = ops.LoadOrStore(op, new(opUsage))
	}
	n := x.(*opUsage)
	n.calls.Add(1)
	n.bytes.Add(int64(bytes))
	n.time.Add(int64(took))
}

func (u *Usage) opsOf(uid uint32) *sync.Map {
	ops, known := u.users.Load(uid)
	if !known && uid != otherUsers && u.count.Load() >= maxUsers {
		return u.opsOf(otherUsers)
	}
	if !known {
		if ops, known = u.users.LoadOrStore(uid, new(sync.Map)); !known {
			u.count.Add(1)
		}
	}
	return ops.(*sync.Map)
}

// threadUsers remembers the users of threads. On a mount that can be idmapped, most requests name only their thread, and a look into /proc costs as much as a
// small read.
type threadUsers [1024]atomic.Pointer[threadUser]

type threadUser struct {
	tid, uid uint32
	until    time.Time
}

// userTime is how long a thread's user is trusted: the thread may change it, or end, and the kernel uses its number again.
const userTime = 10 * time.Second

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
	if ownProc() {
		if found, ok := fileUser(tid); ok {
			u.uid = found
		}
	}
	slot.Store(u)
	return u.uid
}

// Counts returns the sums since the beginning.
func (u *Usage) Counts() (out []attr.OpCount) {
	for uid, ops := range u.users.Range {
		for op, x := range ops.(*sync.Map).Range {
			n := x.(*opUsage)
			out = append(out, attr.OpCount{UID: uid.(uint32), Op: op.(string), Calls: uint64(n.calls.Load()), Bytes: uint64(n.bytes.Load()), Time: time.Duration(n.time.Load())})
		}
	}
	return out
}

// Usage returns what the mount did since it began, by user and operation. Waits for locks have no time.
func (s *Server) Usage() []attr.OpCount { return s.fs.usage.Counts() }
