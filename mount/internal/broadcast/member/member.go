package member

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/diskcache"
	"rfs/internal/mountapi/swarm"
	"rfs/transport"
)

const (
	// lanes is how many peers a member pulls from, one bundle at a time from each.
	lanes = 8
	// seeders is how many bundles a member seeds at once. It claims another only while fewer than this many are in
	// flight.
	seeders = 4
	// patience is the minimum time after which a bundle is overdue.
	patience = time.Second
	// tick is the longest interval between a member's checks for overdue bundles.
	tick = patience / 4
)

// A Cache gives a member access to the node's disk cache and to the targets. Its methods are called from many
// goroutines.
type Cache interface {
	// Seed reads parts into the cache. An error is fatal for this member.
	Seed(ctx context.Context, parts []Part) (Seeded, error)
	// Write adds a piece. An error is fatal for this member.
	Write(ctx context.Context, p diskcache.Piece, b []byte) error
	// Read fills b with a piece, and reports whether it could.
	Read(ctx context.Context, p diskcache.Piece, b []byte) bool
	// Keep reports whether a piece is cached, and if so marks it as recently used.
	Keep(ctx context.Context, p diskcache.Piece) bool
	// Flush waits until the pieces are on the disk. Has reports whether one is there.
	Flush(ctx context.Context) error
	Has(diskcache.Key) bool
}

// Seeded is the result of Cache.Seed.
type Seeded struct {
	Pieces  []Piece               // one for each part that could be read
	Read    int64                 // the bytes that came from the targets
	Skipped map[rfs.InodeID]error // the files that could not be read, and why
}

// Config configures a Member.
type Config struct {
	swarm.Role
	// List adds the files to the plan. It is set only on the leader.
	List     func(context.Context, *Plan) error
	Dial     func(ctx context.Context, addr string) (transport.Conn, error)
	Cache    Cache
	Capacity int64 // how much of the cache's size a broadcast may take
	// In allocates buffers for incoming bundles, and Out for outgoing ones. With a single allocator, two members could
	// deadlock.
	In, Out transport.Allocator

	// The simulation replaces these.
	piece  int                                                         // the size of a whole piece. Default: diskcache.MaxPiece
	verify func(key ed25519.PublicKey, message, signature []byte) bool // default: ed25519.Verify
}

// mostMissed bounds Status.Missed, since a status must fit into one answer of a mount.
const mostMissed = 64

// noteSkipped notes files that could not be read.
func noteSkipped(s *swarm.Status, files map[rfs.InodeID]error) {
	for ino, why := range files {
		if s.Skipped = fmt.Sprintf("inode %d: %v", uint64(ino), why); s.Missed == nil {
			s.Missed = map[rfs.InodeID]string{}
		}
		if len(s.Missed) < mostMissed {
			s.Missed[ino] = fmt.Sprintf("%.100v", why)
		}
	}
}

// A Member is one node of a swarm. Its methods may be called from any goroutine.
type Member struct {
	cfg     Config
	tracker *tracker // nil unless this member is the leader
	ended   chan struct{}
	key     ed25519.PublicKey // the tracker's key; set before the first pull

	mu       sync.Mutex // guards all below
	changed  chan struct{}
	status   swarm.Status
	bundles  []bundle
	log      []uint32 // the bundles that this member has, in order of arrival
	first    int      // all bundles below this index have arrived
	attempts []*attempt
	typical  time.Duration // typical duration of a pull
	fed      time.Time     // when the last bundle came from a peer
	peers    int           // number of peers that respond
	seeding  int           // seeders at work
	unsent   int           // bundles seeded here that no peer has requested yet
	claiming bool          // a seeder waits for the tracker
	starved  bool          // every bundle has been granted, yet waiting timed out: the missing ones are stuck
	granted  bool          // the tracker has granted each bundle once
}

// A bundle is a member's state for one bundle.
type bundle struct {
	table  table // nil while the bundle is missing; immutable once set
	offers uint8 // how many of this member's peers have the bundle; counted only while it is missing
	unsent bool
}

// An attempt is a pull or a seed under way.
type attempt struct {
	bundle uint32
	began  time.Time
	cancel context.CancelCauseFunc // nil for a seed
}

// New returns a member. It answers requests at once, and pulls in Run.
func New(cfg Config) *Member {
	if cfg.verify == nil {
		cfg.verify = ed25519.Verify
	}
	m := &Member{cfg: cfg, ended: make(chan struct{}), changed: make(chan struct{})}
	if cfg.List != nil {
		m.tracker = newTracker()
	}
	return m
}

// Run fills the cache. It returns when the member has all bundles or has given up; Status says which. The member keeps
// serving its peers afterwards.
func (m *Member) Run(ctx context.Context) {
	defer close(m.ended)
	err := m.run(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.status.Done = err == nil; err != nil {
		m.status.Err = err.Error()
	}
}

func (m *Member) run(ctx context.Context) error {
	if m.tracker != nil {
		if err := m.lead(ctx); err != nil {
			return err
		}
	}
	tracker, err := m.join(ctx)
	if err != nil {
		return err
	}
	defer tracker.Close()
	if err := m.gather(ctx, tracker); err != nil {
		return err
	}
	return m.settle(ctx)
}

// lead makes the plan.
func (m *Member) lead(ctx context.Context) error {
	p := &Plan{piece: cmp.Or(m.cfg.piece, diskcache.MaxPiece)}
	if err := m.cfg.List(ctx, p); err != nil {
		return err
	}
	m.tracker.begin(p, m.cfg.Spent)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.status.Plan = &p.Summary
	return nil
}

// ErrNoRoom is the error of a plan that is too large for a cache.
var ErrNoRoom = errors.New("the files take more than nine tenths of the cache: raise cache_size, or broadcast less")

// join connects to the tracker, and waits for the plan.
func (m *Member) join(ctx context.Context) (transport.Conn, error) {
	c, err := m.dial(ctx, m.cfg.Tracker)
	// Retry, because the leader rejects some connections if many arrive at once.
	for end := time.Now().Add(2 * swarm.Silence); err != nil; c, err = m.dial(ctx, m.cfg.Tracker) {
		if errors.Is(err, transport.ErrRefused) || time.Now().After(end) || !pause.For(ctx, pause.Jitter(tick)) {
			return nil, fmt.Errorf("cannot reach the leading node: %w", err)
		}
	}
	b, err := call(ctx, c, []byte{askPlan})
	for errors.Is(err, rfs.ErrWouldBlock) {
		b, err = call(ctx, c, []byte{askPlan})
	}
	if err == nil && len(b) < planSize {
		err = errWrong
	}
	if err != nil {
		err = fmt.Errorf("the leading node does not answer: %w", err)
	} else if int64(le.Uint64(b[4:])) > m.cfg.Capacity || int64(le.Uint32(b)) > m.cfg.Capacity/diskcache.LeastCost {
		err = ErrNoRoom
	}
	if err != nil {
		_ = c.Close() // nothing is under way
		return nil, err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.key, m.bundles, m.fed = b[12:planSize], make([]bundle, le.Uint32(b)), time.Now()
	return c, nil
}

func (m *Member) dial(ctx context.Context, addr string) (transport.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, swarm.Silence)
	defer cancel()
	return m.cfg.Dial(ctx, addr)
}

// gather pulls and seeds until the member has all bundles, or its cache fails.
func (m *Member) gather(ctx context.Context, tracker transport.Conn) error {
	ctx, fail := context.WithCancelCause(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer fail(nil)
	waiting := make(chan swarm.Peer, len(m.cfg.Peers))
	for _, p := range m.cfg.Peers {
		waiting <- p
	}
	for range min(lanes, len(waiting)) {
		wg.Go(func() { fail(m.lane(ctx, waiting)) })
	}
	for range seeders {
		wg.Go(func() { fail(m.seeder(ctx, tracker)) })
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for len(m.log) < len(m.bundles) {
		if err := pause.Unlocked(ctx, &m.mu, m.changed); err != nil {
			return err
		}
	}
	return nil
}

// settle flushes the cache, and checks that all pieces have reached the disk.
func (m *Member) settle(ctx context.Context) error {
	if err := m.cfg.Cache.Flush(ctx); err != nil {
		return err
	}
	var lost int64
	for i := range m.bundles {
		for _, p := range m.bundles[i].table.pieces() {
			if !m.cfg.Cache.Has(p.Key) {
				lost += int64(p.Size)
			}
		}
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.status.Cached -= lost; lost > 0 {
		return errors.New(`its cache has lost pieces: see "rfs cache status" there`)
	}
	return nil
}

// Status returns the member's status after a tick, or earlier if Run returns meanwhile.
func (m *Member) Status(ctx context.Context) swarm.Status {
	m.mu.Lock()
	defer m.mu.Unlock()
	ended := m.ended
	if m.status.Done || m.status.Err != "" {
		ended = nil
	}
	m.await(ctx, ended)
	s := m.status
	s.Complaints, s.Missed = slices.Clone(s.Complaints), maps.Clone(s.Missed)
	s.Busy = m.tracker != nil && s.Plan == nil || slices.ContainsFunc(m.attempts, func(a *attempt) bool { return a.cancel == nil })
	return s
}

// await waits for a signal, but at most for a tick. It releases mu meanwhile.
func (m *Member) await(ctx context.Context, signal <-chan struct{}) {
	m.mu.Unlock()
	defer m.mu.Lock()
	pause.Until(ctx, tick, signal)
}

// wake wakes the goroutines that wait on m.changed. mu is held.
func (m *Member) wake() {
	close(m.changed)
	m.changed = make(chan struct{})
}

// overdue returns how long to wait for a bundle before trying another source. mu is held.
func (m *Member) overdue() time.Duration { return max(patience, 2*m.typical) }

// isComing reports whether a bundle is being seeded here, or has a pull that is not overdue. mu is held.
func (m *Member) isComing(i uint32) bool {
	return slices.ContainsFunc(m.attempts, func(a *attempt) bool {
		return a.bundle == i && (a.cancel == nil || time.Since(a.began) < m.overdue())
	})
}

// A pull is cancelled with one of these causes when its bundle has arrived from another source. errOvertaken means
// that the other source was much faster.
var errOvertaken, errNeedless = errors.New("overtaken"), errors.New("needless")

// finish ends an attempt. t is the bundle's table, or nil if the attempt failed, and found is how many of its bytes
// were already cached. finish reports whether the bundle is new. mu is held.
func (m *Member) finish(a *attempt, t table, found int64) bool {
	m.attempts = slices.DeleteFunc(m.attempts, func(b *attempt) bool { return b == a })
	m.wake()
	if t == nil || m.bundles[a.bundle].table != nil {
		return false
	}
	m.bundles[a.bundle].table, m.log = t, append(m.log, a.bundle)
	m.status.Cached, m.status.Found = m.status.Cached+int64(t.size()), m.status.Found+found
	for _, b := range m.attempts {
		switch {
		case b.bundle != a.bundle || b.cancel == nil:
		case time.Since(b.began) > max(patience, 4*time.Since(a.began)):
			b.cancel(errOvertaken)
		default:
			b.cancel(errNeedless)
		}
	}
	return true
}
