package stripeio

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/transport/wire"
)

// refusals tracks the pools in which a write-back has failed recently. Until one succeeds again, writes to such a pool
// wait for the targets, and return their error. For 30 s after a failure, a write still waits for each stripe that it
// fills, so that few bytes are in memory at the next refusal.
type refusals struct {
	any atomic.Bool
	mu  sync.Mutex
	by  map[rfs.PoolID]refusal
}

type refusal struct {
	err error // result of the last write-back
	at  time.Time
}

// tightTime is how long a pool counts as tight (nearly full) after it refused bytes.
const tightTime = 30 * time.Second

// A target with less than 1/nearlyFull of its space free is about to refuse bytes. That is a little more than it
// reserves.
const nearlyFull = 32

// noteSpace takes a target's answer to a flush of writes to a pool.
func (ts *Targets) noteSpace(p rfs.PoolID, st *wire.TargetStat) {
	if st.Capacity-min(st.Used, st.Capacity) < st.Capacity/nearlyFull {
		ts.refusals.expect(p)
	}
}

// expect notes that the pool is about to refuse bytes.
func (r *refusals) expect(p rfs.PoolID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.by[p]
	x.at = time.Now()
	r.put(p, x)
}

// put stores the state of a pool. mu is held.
func (r *refusals) put(p rfs.PoolID, x refusal) {
	r.by[p] = x
	r.any.Store(true)
}

// Refusal reports whether the pool has recently refused bytes or been nearly full. err is the error of the last
// write-back, or nil if that succeeded.
func (o *Object) Refusal() (tight bool, err error) {
	r, p := &o.ts.refusals, o.Layout.Pool
	if !r.any.Load() {
		return false, nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.by[p]
	return !x.at.IsZero() && time.Since(x.at) < tightTime, x.err
}

// NoteWriteBack notes the result of a write-back for Refusal.
func (o *Object) NoteWriteBack(err error) {
	r, p := &o.ts.refusals, o.Layout.Pool
	if err == nil && !r.any.Load() || errors.Is(err, rfs.ErrSessionLost) {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	x := r.by[p]
	if x.err = err; err != nil {
		x.at = time.Now()
	}
	r.put(p, x)
}

// spaceTime is how long the client relies on what the map says of the targets' space.
const spaceTime = 10 * time.Second

// space is what the client knows of the targets' free space. A change of it does not produce a new map, so the client
// has to poll.
type space struct {
	mu     sync.Mutex
	since  time.Time // when the free space was last refreshed
	asking bool
	of     *placement.Map // the map from which plenty was computed
	plenty bool
}

// HasPlenty reports whether every target has enough free space for the owed bytes of all clients (Object.Owed). A
// target needs 2% of its capacity plus 32 GiB, or 25% of its capacity if that is less.
func (ts *Targets) HasPlenty() bool {
	s := &ts.space
	s.mu.Lock()
	defer s.mu.Unlock()
	age := time.Since(s.since)
	if age > spaceTime/2 && !s.asking && ts.work.Ctx.Err() == nil {
		s.asking = true
		ts.work.Go(ts.askSpace)
	}
	if age > spaceTime {
		return false
	}
	if m := ts.Map(); m != s.of {
		s.of, s.plenty = m, !slices.ContainsFunc(m.Targets, func(t placement.Target) bool {
			return t.State == placement.Up && t.Capacity-t.Used < min(t.Capacity/4, t.Capacity/50+32<<30)
		})
	}
	return s.plenty
}

// askSpace refreshes the map to learn the targets' free space.
func (ts *Targets) askSpace() {
	known, _ := ts.tryRefresh(ts.work.Ctx)
	ts.space.mu.Lock()
	defer ts.space.mu.Unlock()
	if ts.space.asking = false; known {
		ts.space.since = time.Now()
	}
}
