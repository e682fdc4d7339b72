package server

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/transport/wire"
)

// Other programs may fill the file system of a target whose store is not full. If the
// target answered NO-SPACE, nearly every write would fail, because files use all slots.
// So the target leaves the cluster, as a failed one does, and writes go on without it. If
// too few other targets have space, the cluster is full, and the target answers NO-SPACE.

// ErrCrowded is the error of a target that has left the cluster because other files fill its file system.
var ErrCrowded = errors.New("other files fill its file system")

// neededFor applies to a crowded target that may not leave, because the cluster needs it. The target answers
// NO-SPACE for this long, and then checks again.
const neededFor = 10 * time.Second

// A target counts as full when less than the fraction fullBelow of it is free.
const fullBelow = 0.01

// Usage returns the space of the server's targets, as of the last heartbeat.
func (s *Server) Usage() (sum chunkstore.Usage) {
	for _, t := range s.targets {
		if u := t.space.usage.Load(); u != nil {
			sum.Capacity, sum.Used, sum.Free = sum.Capacity+u.Capacity, sum.Used+u.Used, sum.Free+u.Free
		}
	}
	return sum
}

// space is the state of a target's disk space. Times are in nanoseconds since the target started.
type space struct {
	usage        atomic.Pointer[chunkstore.Usage] // as of the last heartbeat
	crowdedSince atomic.Int64                     // when other files filled the file system; 0 if it is not crowded
	refusedWrite atomic.Bool                      // a write found no space, and waits
	starved      atomic.Bool                      // since the last heartbeat, a write has waited for the trash to free space
	neededUntil  atomic.Int64                     // until this time the target stays, because the cluster needs it
}

func (t *target) age() int64 { return int64(time.Since(t.started)) }

// measureSpace returns the target's capacity and used space for the cluster map. Space
// that other files take counts as used, and that of the quarantine as free.
func (t *target) measureSpace() (capacity, used int64, err error) {
	u, err := t.store.Stat()
	if err != nil {
		return 0, 0, err
	}
	u.Free = max(u.Free, min(u.Free+t.reclaim.Quarantine.Bytes(), u.Capacity-u.Used-u.Reserve))
	t.space.usage.Store(&u)
	if !crowded(u) {
		t.space.crowdedSince.Store(0)
	} else if t.space.crowdedSince.Load() == 0 {
		t.space.crowdedSince.Store(t.age())
	}
	if u.Free == 0 {
		return u.Capacity, u.Capacity, nil
	}
	return u.Capacity, max(u.Used, u.Capacity-u.Reserve-u.Free), nil
}

// crowded reports whether the file system is full although the store is not.
func crowded(u chunkstore.Usage) bool {
	return u.Free < chunkstore.MaxPayload && u.Capacity-u.Used-u.Reserve >= max(chunkstore.MaxPayload, u.Capacity/100)
}

// noSpace returns the status for a request that found the target full. That is normally NO-SPACE. It is UNAVAILABLE,
// which makes the client retry, if the quarantine has freed space or the trash is about to, or if other files fill the
// disk and the target may leave the cluster.
func (s *Server) noSpace(t *target) wire.Status {
	u, err := t.store.Stat()
	if err != nil { // the store has failed, because its index ran out of space
		s.fail(t, err)
		return wire.StatusUnavailable
	}
	if t.reclaim.Yield() {
		return wire.StatusUnavailable
	}
	if s.agent.freeing.Load() {
		t.space.starved.Store(true)
		return wire.StatusUnavailable
	}
	if !crowded(u) || t.age() < t.space.neededUntil.Load() {
		return wire.StatusNoSpace
	}
	t.space.refusedWrite.Store(true)
	return wire.StatusUnavailable
}

// leaveIfCrowded takes a crowded target out of the cluster if a write is waiting for space and the other targets have
// some. Targets that fill up at the same time must not all leave. So each waits until the map has had time to show
// them all as full, and then decides by the newest map.
func (s *Server) leaveIfCrowded(ctx context.Context, t *target, lease time.Duration) {
	since, now := t.space.crowdedSince.Load(), t.age()
	if since == 0 || !t.space.refusedWrite.Load() || now < t.space.neededUntil.Load() || now-since < int64(lease)*3/2 {
		return
	}
	m := s.cmap.Load()
	if c, ok := s.opts.Meta.(interface {
		RefreshMap(context.Context) (*placement.Map, error)
	}); ok { // the space of targets changes without a new epoch
		var err error
		if m, err = c.RefreshMap(ctx); err != nil {
			return
		}
	}
	if Spared(m, t.id) {
		s.fail(t, fmt.Errorf("%w: remove them, or drain the target: %w", ErrCrowded, rfs.ErrNoSpace))
		return
	}
	t.space.refusedWrite.Store(false)
	t.space.neededUntil.Store(now + int64(neededFor))
}

// waitAnew restarts the wait of leaveIfCrowded after a failed heartbeat. The map's space figures are not updated
// while there is no metadata leader, and a new leader needs another lease to store them.
func (t *target) waitAnew(lease time.Duration) {
	if t.space.crowdedSince.Load() != 0 {
		t.space.crowdedSince.Store(t.age() + int64(lease))
	}
}

// Spared reports whether the cluster can do without the target: all of its slots would stay writable if it and all
// other full targets were down.
func Spared(m *placement.Map, id rfs.TargetID) bool {
	out := []rfs.TargetID{id}
	for i := range m.Targets {
		if t := &m.Targets[i]; t.ID != id && t.State == placement.Up && t.Capacity > 0 && t.Free() < fullBelow {
			out = append(out, t.ID)
		}
	}
	without, err := placement.SetTargetState(m, placement.Down, out...)
	if err != nil { // the target is not in the map
		return false
	}
	for sl := range peer.All(without) {
		if sl.Names(id) && !sl.CanWrite() {
			return false
		}
	}
	return true
}
