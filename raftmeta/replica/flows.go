package replica

import (
	"maps"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs/raftmeta/metapb"
)

// flows adds up the clients' reports of package flow, by account and in memory. The zero value is ready.
type flows struct {
	mu   sync.Mutex
	sums map[uint64]*flowSum
}

type flowSum struct {
	metapb.Flow
	at time.Time // of the last report
}

func (fl *flows) add(report []*metapb.Flow, now time.Time) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.sums == nil {
		fl.sums = map[uint64]*flowSum{}
	}
	for _, x := range report {
		s := fl.sums[x.GetAccount()]
		if s == nil {
			dropIdleSums(fl.sums, func(s *flowSum) time.Time { return s.at })
			s = new(flowSum)
			fl.sums[x.GetAccount()] = s
		}
		s.Reads, s.Read, s.Fetched = s.Reads+x.GetReads(), s.Read+x.GetRead(), s.Fetched+x.GetFetched()
		s.Writes, s.Written, s.Stored = s.Writes+x.GetWrites(), s.Written+x.GetWritten(), s.Stored+x.GetStored()
		s.at = now
	}
}

// describe fills in the Flow of each job space in an answer.
func (fl *flows) describe(spaces []*metapb.Job) {
	for _, x := range spaces {
		fl.mu.Lock()
		if s := fl.sums[x.GetInode()]; s != nil {
			x.Flow = proto.CloneOf(&s.Flow)
		}
		fl.mu.Unlock()
	}
}

// dropIdleSums drops the quarter of the sums that have been idle the longest, once there are maxLoads.
func dropIdleSums[K comparable, V any](sums map[K]V, changed func(V) time.Time) {
	if len(sums) < maxLoads {
		return
	}
	keys := slices.SortedFunc(maps.Keys(sums), func(a, b K) int { return changed(sums[a]).Compare(changed(sums[b])) })
	for _, k := range keys[:len(keys)/4] {
		delete(sums, k)
	}
}
