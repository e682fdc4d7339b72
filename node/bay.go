package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"path/filepath"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/internal/config"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/server"
	"rfs/transport"
	"rfs/transport/arena"
	"rfs/transport/wire"
)

// A bay is the place of one target: the directory of a [[storage.target]]. Each
// target has a server of its own, so that a disk that is dead, missing or hangs
// disturbs neither the daemon nor the other targets:
//
//	open the store -> serve it -> it fails -> close it -> wait -> make a new index if it is damaged -> open it again ...
//
// While the target is not served, the bay reports the reason to the metadata service
// and /healthz. A disk that does not answer for storage.target.timeout fails its
// target. The bay closes the target and opens it again once the disk answers.
type bay struct {
	d         *Daemon
	cfg       config.Target
	name      string                       // of the target, for people
	mem       *arena.Budget                // for the payload of requests
	id        atomic.Pointer[rfs.TargetID] // of the target that is or was here; nil if unknown
	current   atomic.Pointer[served]       // nil while no target is open
	attempted chan struct{}                // closed after the first attempt to open it
	changed   chan struct{}                // gets a value when why changes
	closeErr  error                        // of the close when the daemon stopped; read it after run has returned
	rebuilds  atomic.Int64                 // indexes that were made anew
	rebuilt   atomic.Int64                 // percent of the index that is being made anew

	mu    sync.Mutex
	why   error     // reason why the target is not served; nil if it is served, or is being opened for the first time
	since time.Time // when the target was served last, or its first failure
}

// served is an open target, with the server that answers for it.
type served struct {
	id     rfs.TargetID
	disk   *vfs.Guard
	store  *chunkstore.Store
	server *server.Server
	use    sync.RWMutex  // requests hold it shared; close locks it and never unlocks it
	broken chan struct{} // gets a value after a panic
}

// The pause before a failed target is opened again grows from firstPause to lastPause. reportEvery is the interval of
// reports to the metadata service.
const (
	firstPause  = time.Second
	lastPause   = 15 * time.Second
	reportEvery = 2 * time.Second
)

// Go ends a process that has more threads than a limit, by default baseThreads. A target's queues (server/queue.go) and
// its background work occupy fewer than threadsPerTarget, so a node with many disks raises the limit by these.
const baseThreads, threadsPerTarget = 10_000, 200

// diskTimeout is the default of config.Target.Timeout.
const diskTimeout = 20 * time.Second

func newBay(d *Daemon, cfg config.Target) *bay {
	cfg.Timeout.Duration = cmp.Or(cfg.Timeout.Duration, diskTimeout)
	b := &bay{d: d, cfg: cfg, name: filepath.Base(cfg.Dir), attempted: make(chan struct{}), changed: make(chan struct{}, 1)}
	if was, err := recallTarget(d.cfg.Node.StateDir, cfg.Dir); err == nil && !was.Target.IsZero() {
		b.id.Store(&was.Target)
	}
	return b
}

// run serves the target until ctx ends, opening it again after each failure. The target is closed when run returns.
func (b *bay) run(ctx context.Context) {
	first := sync.OnceFunc(func() { close(b.attempted) })
	var err error
	for rest := firstPause; ctx.Err() == nil; rest = min(2*rest, lastPause) {
		begin := time.Now()
		if err = b.openAndServe(ctx, err, first); ctx.Err() == nil {
			b.setFailure(err)
		}
		first()
		if time.Since(begin) > 4*lastPause {
			rest = firstPause
		}
		pause.For(ctx, rest)
	}
}

// openAndServe opens the target, calls opened, and serves the target until it fails. A target whose last failure was
// damage, or that is found damaged now, gets a new index before.
func (b *bay) openAndServe(ctx context.Context, last error, opened func()) error {
	disk := vfs.NewGuard(b.d.disk)
	over := make(chan struct{})
	var watch sync.WaitGroup
	watch.Go(func() { b.watchDisk(disk, over) })
	defer watch.Wait()
	defer close(over)
	var x *served
	var err error
	damaged := needsIndex(disk, last)
	if !damaged {
		x, err = b.open(disk)
		damaged = needsIndex(disk, err)
	}
	if damaged {
		if err = b.rebuildIndex(ctx, disk, err); err == nil {
			x, err = b.open(disk)
		}
	}
	if err != nil {
		return err
	}
	b.setFailure(nil)
	b.current.Store(x)
	opened()
	return b.serve(ctx, x)
}

// watchDisk fails the target whenever an operation of the disk is overdue. It returns when over is closed.
func (b *bay) watchDisk(disk *vfs.Guard, over <-chan struct{}) {
	t := time.NewTicker(b.cfg.Timeout.Duration / vfs.GuardTicks)
	defer t.Stop()
	for {
		select {
		case <-t.C:
		case <-over:
			return
		}
		if !disk.Tick() {
			continue
		}
		err := fmt.Errorf("its disk has not answered for %v: see dmesg; replace the disk if this lasts", b.cfg.Timeout.Duration)
		if x := b.current.Load(); x != nil {
			x.server.Fail(err)
		} else {
			b.setFailure(err) // the disk hangs while the target is being opened
		}
	}
}

func (b *bay) open(disk *vfs.Guard) (*served, error) {
	d := b.d
	if err := b.checkSpace(disk); err != nil {
		return nil, err
	}
	store, err := openTarget(b.cfg, disk, d.cfg.Node.StateDir, d.identity.ID, d.caches, d.log)
	if err != nil {
		return nil, err
	}
	makePrivate(b.cfg.Dir, d.log) // mkfs leaves the root of a new file system readable for all
	x := &served{id: store.Identity().Target, disk: disk, store: store, broken: make(chan struct{}, 1)}
	b.id.Store(&x.id)
	x.server, err = server.New(server.Options{Node: d.node, Targets: []server.TargetOptions{{Name: b.name, Store: store}}, Meta: d.meta,
		Transport: d.peers.T, Peers: &d.peers, Arena: b.mem, Background: d.repairMem, Heavy: d.heavy, ProcessorsBusy: d.processorsBusy, Log: d.log, ScrubEvery: d.cfg.Storage.ScrubEvery.Duration})
	if err != nil {
		return nil, errors.Join(err, store.Close())
	}
	return x, nil
}

// checkSpace returns an error if other files fill the target's file system, and the cluster can do without the target.
func (b *bay) checkSpace(disk vfs.FS) error {
	u, err := disk.Usage(b.cfg.Dir)
	id := b.id.Load()
	if err != nil || id == nil || u.Avail >= 2*chunkstore.MinAvail(u) {
		return nil // opening the target reports other errors
	}
	ctx, cancel := context.WithTimeout(b.d.ctx, reportEvery)
	defer cancel()
	m, err := b.d.meta.RefreshMap(ctx)
	if err != nil || m.IsUp(*id) || !server.Spared(m, *id) {
		return nil
	}
	return fmt.Errorf("%w: remove them, or drain the target: %w", server.ErrCrowded, rfs.ErrNoSpace)
}

// serve registers the target and serves it until it fails or ctx ends. Then it closes
// the target, which takes as long as the disk does not answer.
func (b *bay) serve(ctx context.Context, x *served) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var start sync.WaitGroup
	start.Go(func() { // in the background, because there may be no cluster yet
		if err := x.server.Start(ctx); err != nil && ctx.Err() == nil {
			x.server.Fail(fmt.Errorf("register with the metadata service: %w", err))
		}
	})
	select {
	case <-x.server.Failed():
	case <-ctx.Done():
	}
	why := x.server.Err()
	if why != nil {
		b.setFailure(why)
	}
	cancel()
	start.Wait()
	if err := x.close(); why == nil {
		b.closeErr = err
	}
	b.current.Store(nil)
	return why
}

// close closes the target when the requests under way have ended. After a panic, locks
// of the store may stay held, so that the store cannot be closed. Then close closes
// the store's files below it, and requests that still wait for the locks have no disk.
func (x *served) close() error {
	closed := make(chan error, 1)
	go func() {
		x.use.Lock()
		closed <- x.server.Close()
	}()
	select {
	case err := <-closed:
		return err
	case <-x.broken:
	}
	x.server.End() // or it would report the failure for ever
	return x.disk.End()
}

// serve answers a request. The caller holds use shared, and serve releases it.
func (x *served) serve(ctx context.Context, r transport.Request, log *slog.Logger) {
	defer x.use.RUnlock()
	defer func() {
		p := recover()
		if p == nil {
			return
		}
		log.Error("panic in a target: please report this bug with the whole log entry", "op", r.Op(), "panic", p, "stack", string(debug.Stack()))
		x.server.Fail(fmt.Errorf("a request hit a bug of rfs, see the log: %v", p))
		pause.Signal(x.broken)
		_ = r.Reply(wire.StatusUnavailable, nil, nil, 0)
	}()
	x.server.ServeRPC(ctx, r)
}

// setFailure records why the target is not served, or with nil that it is served. It logs each change once.
func (b *bay) setFailure(why error) {
	if why != nil {
		why = fmt.Errorf("%w%s", why, remedy(why))
	}
	b.mu.Lock()
	was := b.why
	if b.why = why; was == nil {
		b.since = time.Now()
	}
	b.mu.Unlock()
	switch {
	case why != nil && (was == nil || was.Error() != why.Error()):
		b.d.log.Error("target is not served; rfsd keeps trying to open it", "target", b.name, "dir", b.cfg.Dir, "err", why)
	case why == nil && was != nil:
		b.d.log.Info("target is served again", "target", b.name, "dir", b.cfg.Dir)
	}
	pause.Signal(b.changed)
}

// remedy returns the remedy for errors that hold only the system's message.
func remedy(err error) string {
	for _, e := range []error{syscall.EIO, syscall.ENODATA, syscall.ENXIO, syscall.ENODEV, syscall.ENOTCONN, syscall.EUCLEAN, syscall.ESTALE} {
		if errors.Is(err, e) {
			return ": the disk or its file system is broken, see dmesg: repair the file system and mount it again, or replace the disk"
		}
	}
	if errors.Is(err, rfs.ErrNoSpace) && !errors.Is(err, server.ErrCrowded) {
		return ": its file system is full: remove other files from it"
	}
	return ""
}

// failure returns why the target is not served, or nil.
func (b *bay) failure() error {
	_, why := b.outage()
	return why
}

// outage is failure, with the time at which it began.
func (b *bay) outage() (since time.Time, why error) {
	if x := b.current.Load(); x != nil && x.server.Err() == nil {
		return time.Time{}, nil // watchDisk may have reported a hang just before the disk answered
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if errors.Is(b.why, errRebuilding) {
		return b.since, fmt.Errorf("%w: %d%% done", b.why, b.rebuilt.Load())
	}
	return b.since, b.why
}

// report reports the target to the metadata service while it is not served, until ctx ends.
func (b *bay) report(ctx context.Context) {
	every := time.NewTicker(reportEvery)
	defer every.Stop()
	for {
		select {
		case <-every.C:
		case <-b.changed:
		case <-ctx.Done():
			return
		}
		why, id := b.failure(), b.id.Load()
		if why == nil || id == nil {
			continue
		}
		call, cancel := context.WithTimeout(ctx, 2*reportEvery)
		r := attr.TargetReport{Target: *id, Failed: true, Detail: why.Error()}
		if _, err := b.d.meta.Heartbeat(call, b.d.node.ID, []attr.TargetReport{r}, math.MaxUint32); err != nil {
			b.d.log.Debug("could not report a failed target", "target", b.name, "err", err)
		}
		cancel()
	}
}

// serveData passes a request to the server of its target.
func (d *Daemon) serveData(ctx context.Context, r transport.Request) {
	c, err := wire.DecodeCommon(r.Header())
	if err != nil {
		_ = r.Reply(wire.StatusBadRequest, nil, nil, 0)
		return
	}
	st := wire.StatusNotFound
	for _, b := range d.bays {
		if id := b.id.Load(); id == nil || *id != c.Target {
			continue
		}
		if x := b.current.Load(); x != nil && x.id == c.Target && x.use.TryRLock() {
			x.serve(ctx, r, d.log)
			return
		}
		st = wire.StatusUnavailable // the target may be back soon
	}
	_ = r.Reply(st, nil, nil, 0)
}
