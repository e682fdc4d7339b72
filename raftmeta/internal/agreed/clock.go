package agreed

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// Config is what a Clock needs. It has no defaults.
type Config struct {
	Host   func() time.Time     // the clock of this host
	Others func() []attr.Member // the other voters
	// Ask returns what the clock of a voter's host shows, in ns since 1970, or 0 if its release does not tell.
	Ask func(context.Context, attr.Member) (int64, error)
	FS  vfs.FS
	Dir string // of the replica
	Log *slog.Logger
}

// A Clock tells the Time during one term of leadership. Any goroutine may call its methods.
type Clock struct {
	cfg      Config
	ready    chan struct{} // see Ready
	setReady func()
	confirm  chan chan error
	saved    time.Time // when Run last saved the memory

	mu    sync.Mutex // orders the changes of known
	known atomic.Pointer[knowledge]
}

// A knowledge is all from which the Time follows. It never changes.
type knowledge struct {
	voters int                // 0 before the first round
	heard  map[uint64]reading // the last of each other voter, also of one that has been silent since
	past   memory             // of a lone voter, as of the time at
	at     time.Time
}

const (
	// askEvery is the pause between two rounds, and the timeout of one.
	askEvery = 5 * time.Second
	// patience is that pause during a dispute, and how long a new leader's requests wait for a majority.
	patience = time.Second
)

// New returns a Clock that knows only its host's time until Run has heard more.
func New(cfg Config) *Clock {
	c := &Clock{cfg: cfg, ready: make(chan struct{}), confirm: make(chan chan error)}
	c.setReady = sync.OnceFunc(func() { close(c.ready) })
	c.known.Store(new(knowledge))
	return c
}

// Now returns the Time. It neither waits nor allocates.
func (c *Clock) Now() Time {
	k := c.known.Load()
	now, own := time.Now(), c.cfg.Host().UnixNano()
	switch k.voters {
	case 0:
		return Time{0, own, own}
	case 1:
		return k.past.after(now.Sub(k.at), own).time()
	}
	readings := append(make([]int64, 0, 9), own)
	for _, r := range k.heard {
		readings = append(readings, r.at(now, own))
	}
	return vote(own, readings, k.voters)
}

// Jump returns how far the clock of a lone voter has jumped ahead (or back, if negative), while it distrusts that.
func (c *Clock) Jump() time.Duration {
	k := c.known.Load()
	if k.voters != 1 {
		return 0
	}
	return k.past.after(time.Since(k.at), c.cfg.Host().UnixNano()).Jump
}

// Ready waits until the voters have had their say: one round trip after Run has begun, and a second at most.
func (c *Clock) Ready(ctx context.Context) {
	select {
	case <-c.ready: // this check takes no lock
	default:
		_ = pause.Await(ctx, c.ready) // the caller's next step fails, too
	}
}

// Confirm makes a lone voter trust its host's clock.
func (c *Clock) Confirm(ctx context.Context) error {
	done := make(chan error, 1)
	select {
	case c.confirm <- done:
		return <-done
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Run keeps the Time until ctx ends.
func (c *Clock) Run(ctx context.Context) {
	defer time.AfterFunc(patience, c.setReady).Stop()
	for {
		if others := c.cfg.Others(); len(others) > 0 {
			c.ask(ctx, others)
		} else {
			c.count()
		}
		c.setReady()
		rest := askEvery
		if c.Now().Disputed() {
			rest = patience
		}
		select {
		case <-time.After(rest):
		case done := <-c.confirm:
			done <- c.trust()
		case <-ctx.Done():
			return
		}
	}
}

// ask reads the clocks of the other voters.
func (c *Clock) ask(ctx context.Context, others []attr.Member) {
	if c.known.Load().voters <= 1 { // an old memory would look like a jump if the voter is ever alone again
		_ = c.cfg.FS.Remove(c.path())
	}
	ctx, cancel := context.WithTimeout(ctx, askEvery)
	defer cancel()
	var asks sync.WaitGroup
	for _, m := range others {
		asks.Go(func() {
			asked := time.Now()
			if shown, err := c.cfg.Ask(ctx, m); err == nil {
				c.hear(others, m.ID, reading{cmp.Or(shown, c.cfg.Host().UnixNano()), asked, time.Now()})
			}
		})
	}
	asks.Wait()
}

func (c *Clock) hear(others []attr.Member, from uint64, r reading) {
	c.mu.Lock()
	defer c.mu.Unlock()
	heard := map[uint64]reading{}
	maps.Copy(heard, c.known.Load().heard)
	maps.DeleteFunc(heard, func(id uint64, _ reading) bool {
		return !slices.ContainsFunc(others, func(m attr.Member) bool { return m.ID == id })
	})
	heard[from] = r
	if c.known.Store(&knowledge{voters: len(others) + 1, heard: heard}); !c.Now().Disputed() {
		c.setReady()
	}
}

// count advances the memory of a lone voter.
func (c *Clock) count() {
	k := c.known.Load()
	if k.voters != 1 {
		k = &knowledge{past: c.recall(), at: time.Now()}
	}
	now := time.Now()
	m := k.past.after(now.Sub(k.at), c.cfg.Host().UnixNano())
	c.known.Store(&knowledge{voters: 1, past: m, at: now})
	c.setReady()
	if m.Jump != 0 && k.past.Jump == 0 {
		c.cfg.Log.Warn("the only metadata replica was down, or its clock has jumped: that time does not count yet; "+
			"if the clock is right, run `rfs meta reset-clock`", "by", m.Jump.Round(time.Second))
	}
	if now.Sub(c.saved) >= saveEvery {
		c.saved = now
		if err := m.save(c.cfg.FS, c.path()); err != nil {
			c.cfg.Log.Warn("could not save the time: a restart may delay expiry", "err", err)
		}
	}
}

// recall returns the saved memory. Without one, it begins at what the former voters agreed on, or at the host's time.
func (c *Clock) recall() memory {
	m, err := load(c.cfg.FS, c.path())
	if err == nil {
		return m
	}
	if !errors.Is(err, fs.ErrNotExist) {
		c.cfg.Log.Warn("could not read the saved time: the host's clock is trusted", "file", c.path(), "err", err)
	}
	return memory{Counted: c.Now().Earliest}
}

func (c *Clock) trust() error {
	if c.Jump() == 0 {
		return nil
	}
	k := &knowledge{voters: 1, past: memory{Counted: c.cfg.Host().UnixNano()}, at: time.Now()}
	err := k.past.save(c.cfg.FS, c.path())
	if err == nil {
		c.known.Store(k)
	}
	return err
}

func (c *Clock) path() string { return c.cfg.FS.PathJoin(c.cfg.Dir, fileName) }
