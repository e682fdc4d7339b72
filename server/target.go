package server

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/fair"
	"rfs/internal/base/hlc"
	"rfs/internal/observe/metrics"
	"rfs/server/internal/chore"
	"rfs/server/internal/heal"
	"rfs/server/internal/leader"
	"rfs/server/internal/peer"
	"rfs/server/internal/reclaim"
	"rfs/server/internal/scrub"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// maxFloors is the number of stripes whose floors a target tracks individually.
const maxFloors = 1 << 16

// A target is a store that the server serves.
type target struct {
	id     rfs.TargetID
	name   string
	label  string // the target's label in metrics
	weight float64
	store  *chunkstore.Store
	// started is the origin of the target's monotonic times.
	started time.Time

	chores  chore.Target // the view of this target that its background workers get
	reclaim *reclaim.Reclaimer
	janitor *leader.Janitor
	resync  *heal.Resync
	scrub   *scrub.Scrubber

	// serveUntil is when the first half of the lease ends, in nanoseconds since started. It is 0 if the target is
	// fenced.
	serveUntil atomic.Int64
	errors     atomic.Int64           // disk errors in a row
	failed     atomic.Pointer[string] // the reason why the target is out of service for good
	down       atomic.Bool            // down in the map, and not registered again yet
	barred     atomic.Pointer[error]  // the reason why a target that is down could not register again
	newest     hlc.Highest            // the highest clock value in any tag that the target has stored
	first      atomic.Uint64          // the clock value of firstFloor
	tenant     tenant
	space      space
	purged     atomic.Uint64 // rises with each deletion (dropShards)
	purgedSafe atomic.Uint64 // the sum of purged and Reclaimer.Outdated when the last flush for a PURGE began

	probing sync.Mutex // allows only one disk probe at a time

	memory  fair.Gate
	disk    sharedDisk
	queues  diskQueues
	traffic traffic
	stripes [1024]sync.Mutex // see "Locks" in the package doc

	mu      sync.Mutex // guards all below
	floors  *stripe.Floors
	turns   map[stripe.Stripe]stripe.Turn
	deleted deletions
}

// newTarget returns a target whose first floor is the current time (see clock.go).
func newTarget(o TargetOptions, clock *hlc.Clock) *target {
	t := &target{
		id: o.Store.Identity().Target, name: o.Name, weight: o.Weight, store: o.Store, queues: newDiskQueues(),
		floors: stripe.NewFloors(maxFloors), turns: make(map[stripe.Stripe]stripe.Turn),
	}
	t.disk.init()
	t.label = t.id.String()[:8]
	metrics.CRCFailures.WithLabelValues("disk", t.label).Add(0) // start at 0, or alerts would miss the first increase
	t.first.Store(clock.Now())
	t.started = time.Now()
	t.traffic = newTraffic(t.started)
	t.chores = chore.Target{ID: t.id, Name: t.name, Store: t.store, Serves: func() bool { return t.outOfService(time.Now()) == "" }}
	return t
}

// outOfService returns the reason why the target refuses all requests, or "".
func (t *target) outOfService(now time.Time) string {
	if why := t.failed.Load(); why != nil {
		return *why
	}
	if until := t.serveUntil.Load(); until == 0 || int64(now.Sub(t.started)) >= until {
		return "fenced: the metadata service has not acknowledged this target for half a lease"
	}
	return ""
}

func (t *target) lock(s stripe.Stripe) *sync.Mutex {
	h := (uint64(s.Inode)*0x9e3779b97f4a7c15 ^ uint64(s.Stripe)*0xff51afd7ed558ccd)
	mu := &t.stripes[h>>54]
	mu.Lock()
	return mu
}

// promise raises the stripe's floor to tag, and returns the floor.
func (t *target) promise(s stripe.Stripe, tag rfs.Tag) rfs.Tag {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.floors.Promise(s, tag)
	return peer.MaxTag(t.floors.Of(s), t.firstFloor())
}

func (t *target) limits(s stripe.Stripe) (rfs.Tag, stripe.Turn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return peer.MaxTag(t.floors.Of(s), t.firstFloor()), t.turns[s]
}

// giveTurn gives the session a turn to write the stripe. It returns false if another session has one.
func (t *target) giveTurn(s stripe.Stripe, id rfs.SessionID, now time.Time) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.turns[s].Excludes(id, now) {
		return false
	}
	for k, turn := range t.turns { // the map is small: a writer asks for a turn only after three collisions
		if !now.Before(turn.Until) {
			delete(t.turns, k)
		}
	}
	t.turns[s] = stripe.Turn{Session: id, Until: now.Add(stripe.TurnTime)}
	return true
}

// endTurn ends the session's turn, because its write is complete.
func (t *target) endTurn(s stripe.Stripe, id rfs.SessionID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.turns) > 0 && t.turns[s].Session == id {
		delete(t.turns, s)
	}
}

// A scratch holds the temporary slices of one request. It is pooled and reused.
type scratch struct {
	stored   []chunkstore.Version
	versions []stripe.Version
	segs     []chunkstore.Segment
	crcs     []uint32
	head     []byte
}

var scratches = sync.Pool{New: func() any { return &scratch{head: make([]byte, 0, 8<<10)} }}

// loadFrom reads the shard's versions with tag >= from into w. Older versions do not affect whether that tag is
// admitted.
func (t *target) loadFrom(w *scratch, key rfs.ShardKey, from rfs.Tag) (err error) {
	w.versions = w.versions[:0]
	if w.stored, err = t.store.AppendVersionsFrom(w.stored[:0], key, from); err != nil {
		return err
	}
	for i := range w.stored {
		w.versions = append(w.versions, peer.VersionOf(&w.stored[i]))
	}
	return nil
}

// statusOf converts a store error to a status for the client. It also counts disk errors, and takes the target out of
// service after MaxErrors in a row.
func (t *target) statusOf(s *Server, err error) wire.Status {
	switch {
	case err == nil:
		t.errors.Store(0)
		return wire.StatusOK
	case chunkstore.Damaged(err): // the server's owner will rebuild the index
		s.fail(t, err)
		return wire.StatusIO
	case errors.Is(err, rfs.ErrNoSpace):
		return s.noSpace(t)
	case errors.Is(err, rfs.ErrCorrupt):
		metrics.CRCFailures.WithLabelValues("disk", t.label).Inc()
		return wire.StatusCorrupt
	case errors.Is(err, rfs.ErrStaleTag):
		return wire.StatusStaleTag
	case errors.Is(err, rfs.ErrNotFound):
		return wire.StatusNotFound
	case errors.Is(err, rfs.ErrStale):
		return wire.StatusStale
	case errors.Is(err, rfs.ErrInvalid):
		return wire.StatusInvalid
	case errors.Is(err, rfs.ErrUnavailable):
		return wire.StatusUnavailable
	}
	if n := t.errors.Add(1); n >= int64(s.opts.MaxErrors) || errors.Is(err, rfs.ErrReadOnly) {
		s.fail(t, err)
	}
	return wire.StatusIO
}
