package gateway

import (
	"cmp"
	"sync"
	"time"

	"rfs/raftmeta/attr"
)

// usage counts requests by job, user and operation, for the statistics of the cluster.
type usage struct {
	mu   sync.Mutex
	sums map[usageKey]*usageSum
}

type usageKey struct {
	job, op string
	uid     uint32
}

type usageSum struct {
	calls, bytes uint64
	time         time.Duration
	last         time.Time
}

// usageTime is how long an idle counter is kept. By then it has long been reported to the cluster.
const usageTime = time.Hour

// mountOps maps S3 actions to the names that mounts use, so that their bytes count in the cluster's totals.
var mountOps = map[string]string{"GetObject": "read", "PutObject": "write", "UploadPart": "write", "PostObject": "write"}

// ended counts a request without its bytes.
func (u *usage) ended(r *request) {
	u.add(r, cmp.Or(mountOps[r.action], r.action), usageSum{calls: 1, time: time.Since(r.start)})
}

// moved counts bytes as soon as they are read or written. The leader divides a limited bandwidth by these counts, and
// tells a gateway only the limits of jobs that occur in them.
func (u *usage) moved(r *request, op string, bytes int) { u.add(r, op, usageSum{bytes: uint64(bytes)}) }

func (u *usage) add(r *request, op string, more usageSum) {
	k, now := usageKey{op: op, uid: r.user.UID}, time.Now()
	if r.bucket != nil {
		k.job = r.bucket.Job
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.sums == nil {
		u.sums = map[usageKey]*usageSum{}
	}
	s := u.sums[k]
	if s == nil {
		s = new(usageSum)
		u.sums[k] = s
	}
	s.calls, s.bytes, s.time, s.last = s.calls+more.calls, s.bytes+more.bytes, s.time+more.time, now
}

func (u *usage) counts() (all []attr.OpCount) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for k, s := range u.sums {
		if time.Since(s.last) > usageTime {
			delete(u.sums, k)
			continue
		}
		all = append(all, attr.OpCount{UID: k.uid, Op: k.op, Way: "s3", For: k.job, Calls: s.calls, Bytes: s.bytes, Time: s.time})
	}
	return all
}
