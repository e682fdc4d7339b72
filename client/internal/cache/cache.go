package cache

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs/client/internal/counts"
	"rfs/client/internal/stripeio"
	"rfs/client/internal/work"
	"rfs/internal/base/pause"
)

// Config configures a Cache. All fields must be set.
type Config struct {
	Memory  Memory
	Targets *stripeio.Targets
	Work    *work.Group
	Counts  *counts.Counts
	Logger  *slog.Logger

	WriteBehind time.Duration // the age at which dirty bytes are written, and how long a recall waits for refused ones
	ReadAhead   int           // stripes ahead of a sequential reader; negative: none; 0: see depth.go
}

// A Cache holds the state that all files of a client share. Its methods may be called from any goroutine that holds no
// file's lock.
type Cache struct {
	cfg   Config
	began time.Time

	dirty   list // buffers with dirty bytes that are not in flight
	refused list // refused buffers that are not being retried right now
	ahead   aheadList
	kick    chan struct{} // ends AwaitWork

	recent      func() *recentBlocks
	recentFiles atomic.Uint64 // the last recent.id that was given to a file

	trying  atomic.Int64 // write attempts under way, across all buffers
	waiters atomic.Int32 // writers that wait for memory
	stall   stall
	turns   turns
	raising sync.Mutex   // held while the limit of Memory.Dirty changes
	widened atomic.Int64 // the part of that limit that follows the send window
}

// New returns an empty cache.
func New(cfg Config) *Cache {
	c := &Cache{cfg: cfg, began: time.Now(), kick: make(chan struct{}, 1)}
	c.stall.ctx, c.stall.end = context.WithCancel(context.Background())
	c.recent = sync.OnceValue(func() *recentBlocks { return new(recentBlocks) })
	c.turns.all = cfg.Memory.Dirty.Limit() / 3 * 2
	return c
}

// Close frees the read-ahead, after the work has ended.
func (c *Cache) Close() {
	for c.evictAhead(func(*ahead) bool { return true }) {
	}
}

// Used returns the bytes of Memory.Dirty that are in use, and the number of tries under way.
func (c *Cache) Used() (bytes, tries int64) { return c.cfg.Memory.Dirty.Used(), c.trying.Load() }

// WriteBehind launches the buffers that have been dirty for Config.WriteBehind, and tries the oldest refused one
// again. It also takes Memory.Streams and Memory.FarAhead back from readers that have stopped.
func (c *Cache) WriteBehind() {
	c.launchOlder(time.Now().Add(-c.cfg.WriteBehind), 1<<20, func(*Buffer) bool { return false })
	c.retryOldest()
	for c.evictAhead(func(a *ahead) bool { return (a.apart || a.far) && a.of.idle() > abandoned }) {
	}
}

// AwaitWork returns when WriteBehind may have something to do, after a Kick, or when ctx ends.
func (c *Cache) AwaitWork(ctx context.Context) {
	c.ahead.mu.Lock()
	lent := slices.ContainsFunc(c.ahead.list, func(a *ahead) bool { return a.apart || a.far })
	c.ahead.mu.Unlock()
	if !lent && c.dirty.isEmpty() && c.refused.isEmpty() {
		_ = pause.Await(ctx, c.kick)
	}
}

// Kick ends the present or the next AwaitWork. Its caller may hold any lock.
func (c *Cache) Kick() { pause.Signal(c.kick) }

// launchOlder launches at most n buffers that became dirty before t, and returns how many. It skips those for which
// pass returns true.
func (c *Cache) launchOlder(t time.Time, n int, pass func(*Buffer) bool) (done int) {
	for ; done < n; done++ {
		// Skip queued buffers: they are launched automatically.
		f, stripe, since := c.dirty.first(func(b *Buffer) bool { return !b.queued && !pass(b) })
		if f == nil || !since.Before(t) {
			break
		}
		f.mu.Lock()
		if b := f.Dirty(stripe); b != nil {
			f.Launch(b)
		}
		f.mu.Unlock()
	}
	return done
}

// retryOldest retries the stripe that has been refused for the longest time.
func (c *Cache) retryOldest() {
	c.withOldest(func(*Buffer) bool { return true }, (*File).retry)
}

// dropOldestRefused drops the oldest refused stripe, and reports whether there was one. It spares owed bytes, and
// buffers that have a stream's memory.
func (c *Cache) dropOldestRefused() bool {
	return c.withOldest(func(b *Buffer) bool { return !b.file.Stripes().Owed.Load() && !b.apart.Load() }, func(f *File, b *Buffer) {
		if b.resting {
			f.dropRefused(b)
		}
	})
}

// withOldest calls do for the oldest refused stripe that pick accepts, with its file's lock held. It reports whether
// there was one.
func (c *Cache) withOldest(pick func(*Buffer) bool, do func(*File, *Buffer)) bool {
	f, stripe, _ := c.refused.first(pick)
	if f == nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if b := f.inFlight[stripe]; b != nil {
		do(f, b)
	}
	return true
}

// A list is a linked list of buffers, oldest first.
type list struct {
	mu             sync.Mutex
	oldest, newest *Buffer
}

// first identifies the oldest buffer that pick accepts; f is nil if there is none. It does not return the buffer,
// which may be freed as soon as the list is unlocked.
func (d *list) first(pick func(*Buffer) bool) (f *File, stripe uint32, dirtySince time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for b := d.oldest; b != nil; b = b.newer {
		if pick(b) {
			return b.file, b.Stripe, b.dirtySince
		}
	}
	return nil, 0, time.Time{}
}

func (d *list) isEmpty() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.oldest == nil
}

func (d *list) push(b *Buffer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	b.older = d.newest
	if b.older != nil {
		b.older.newer = b
	} else {
		d.oldest = b
	}
	d.newest = b
}

func (d *list) remove(b *Buffer) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b.older != nil {
		b.older.newer = b.newer
	} else {
		d.oldest = b.newer
	}
	if b.newer != nil {
		b.newer.older = b.older
	} else {
		d.newest = b.older
	}
	b.older, b.newer = nil, nil
}
