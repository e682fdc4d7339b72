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
	waits             []fair.Wait
	heard, overloaded time.Time
}

const (
	// longWait is the mean wait from which a target counts as overloaded. A client waits much longer than that, because
	// its requests queue for credits first.
	longWait = 250 * time.Millisecond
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
		q := queue{fair.ParseReport(t.GetWaits()), now, qs.of[id].overloaded}
		if slices.ContainsFunc(q.waits, func(w fair.Wait) bool { return w.Mean() >= longWait }) {
			q.overloaded = now
		}
		qs.of[id] = q
	}
}

// wasOverloaded reports whether a target's queues can explain the clients' reports that it does not answer.
func (qs *Queues) wasOverloaded(id rfs.TargetID, now time.Time) bool {
	qs.mu.Lock()
	defer qs.mu.Unlock()
	return now.Sub(qs.of[id].overloaded) <= reportLasts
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
