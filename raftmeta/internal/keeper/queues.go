package keeper

import (
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// Queues knows from heartbeats who waits at the targets. The zero value is ready.
type Queues struct {
	mu sync.Mutex
	of map[rfs.TargetID]queue
}

type queue struct {
	waits []fair.Wait
	heard time.Time
	paces [4]uint32 // of the last heartbeats
	long  time.Time // when its waits were last long
	busy  time.Time // when they were last long although its disk kept leastPace
}

const (
	// longWait is the mean wait from which a target counts as overloaded. A client waits much longer than that, because
	// its requests queue for credits first.
	longWait = 250 * time.Millisecond
	// leastPace is a fifth of what a healthy hard disk does, in accesses plus MiB a second.
	leastPace = 20
	// waitsLast is how long the waits of a silent target are still shown.
	waitsLast = 10 * time.Second
)

func (qs *Queues) heartbeat(h *metapb.Heartbeat, now time.Time) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	if qs.of == nil {
		qs.of = map[rfs.TargetID]queue{}
	}
	for _, t := range h.GetTargets() {
		id := attr.UUIDFrom(t.GetTarget())
		q := qs.of[id]
		q.waits, q.heard = fair.ParseReport(t.GetWaits()), now
		copy(q.paces[1:], q.paces[:])
		q.paces[0] = t.GetPace()
		if slices.ContainsFunc(q.waits, func(w fair.Wait) bool { return w.Mean() >= longWait }) {
			if q.long = now; t.GetPace() >= leastPace {
				q.busy = now
			}
		}
		qs.of[id] = q
	}
}

// wasOverloaded reports whether a high load explains the clients' reports that a target does not answer. A dying disk
// has long queues too, but it does little work, and most other targets have none.
func (qs *Queues) wasOverloaded(id rfs.TargetID, now time.Time) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	recent := func(t time.Time) bool { return now.Sub(t) <= reportLasts }
	if q := qs.of[id]; recent(q.busy) || !recent(q.long) {
		return recent(q.busy)
	}
	lead := 0 // of the targets with long waits over the others
	for _, q := range qs.of {
		if recent(q.long) {
			lead++
		} else if recent(q.heard) {
			lead--
		}
	}
	return lead > 0
}

// pace returns the recent work of some targets together, in accesses plus MiB a second.
func (qs *Queues) pace(ids ...rfs.TargetID) (sum float64) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, id := range ids {
		paces := qs.of[id].paces
		for _, p := range paces {
			sum += float64(p) / float64(len(paces))
		}
	}
	return sum
}

// Waits returns the waits of all targets.
func (qs *Queues) Waits(now time.Time) (all []fair.Wait) {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	for _, q := range qs.of {
		if now.Sub(q.heard) <= waitsLast {
			all = append(all, q.waits...)
		}
	}
	return all
}
