package gateway

import (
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

func (u *usage) add(r *request) {
	k, now := usageKey{op: r.action, uid: r.user.UID}, time.Now()
	if op, ok := mountOps[r.action]; ok {
		k.op = op
	}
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
	s.calls, s.bytes, s.time, s.last = s.calls+1, s.bytes+uint64(r.bytes), s.time+now.Sub(r.start), now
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
