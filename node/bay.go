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
	"rfs/transport/wire"
)

// A bay manages the target in the directory of one [[storage.target]]. Each target has its own server, so that a dead,
// missing or hung disk disturbs neither the daemon nor the other targets:
//
//	open the store -> serve it -> it fails -> close it -> wait -> make a new index if it is damaged -> open it again ...
//
// While the target is not served, the bay reports the reason to the metadata service
// and /healthz. A disk that does not answer for storage.target.timeout fails its
// target. The bay closes the target and opens it again once the disk answers.
type bay struct {
	d         *Daemon
	cfg       config.Target
	name      string                       // the target's display name
	mem       diskMemory                   // for the payload of requests
	id        atomic.Pointer[rfs.TargetID] // the current or last target in this bay; nil if unknown
	current   atomic.Pointer[served]       // nil while no target is open
	attempted chan struct{}                // closed after the first attempt to open the target
	changed   chan struct{}                // signalled by setFailure
	closeErr  error                        // error from closing the target at shutdown; valid after run returns
	rebuilds  atomic.Int64                 // number of completed index rebuilds
	rebuilt   atomic.Int64                 // progress of the current index rebuild, in percent

	mu    sync.Mutex
	why   error     // why the target is not served; nil while it is served, and during the first open
	since time.Time // when the current outage began
}

// served is an open target, with the server that answers for it.
type served struct {
	id     rfs.TargetID
	disk   *vfs.Guard
	store  *chunkstore.Store
	server *server.Server
	use    *inFlight     // close drains it
	broken chan struct{} // signalled when a request panics
}

// The pause before a failed target is opened again grows from firstPause to lastPause. reportEvery is the interval of
// reports to the metadata service.
const (
	firstPause  = time.Second
	lastPause   = 15 * time.Second
	reportEvery = 2 * time.Second
)

// The Go runtime kills a process that exceeds its thread limit, which is baseThreads by default. A target's queues
// (server/queue.go, vfs.Threads) and background work use fewer than threadsPerTarget threads, so the daemon raises the
// limit by that number for each target.
const baseThreads, threadsPerTarget = 10_000, 250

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

// openAndServe opens the target, calls opened, and serves the target until it fails. It first rebuilds the index if
// the target's last failure, or the attempt to open it, shows damage.
func (b *bay) openAndServe(ctx context.Context, last error, opened func()) error {
	disk := vfs.NewGuard(cmp.Or(b.d.disk, b.mem.fileSystem(&b.d.cfg)))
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

// watchDisk fails the target whenever a disk operation times out. It returns when the channel over is closed.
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
	if err := b.checkUnique(disk); err != nil {
		return nil, err
	}
	b.mem.placeNear(disk, b.cfg.Dir)
	o := chunkstore.Options{FS: disk, ClusterID: d.identity.ID, NoDiscard: !d.cfg.Storage.Discard, Log: d.log}
	store, err := openTarget(b.cfg, o, d.cfg.Node.StateDir, d.caches)
	if err != nil {
		return nil, err
	}
	makePrivate(b.cfg.Dir, d.log) // mkfs leaves the root of a new file system readable for all
	x := &served{id: store.Identity().Target, disk: disk, store: store, broken: make(chan struct{}, 1)}
	x.use = newInFlight()
	b.id.Store(&x.id)
	x.server, err = server.New(server.Options{Node: d.node, Targets: []server.TargetOptions{{Name: b.name, Store: store}}, Meta: checkedMeta{d.meta, b},
		Transport: d.peers.T, Peers: &d.peers, Paths: &d.paths, Arena: b.mem.Budget, Background: d.repairMem, Heavy: d.heavy, ProcessorsBusy: d.processorsBusy, Log: d.log, ScrubEvery: d.cfg.Storage.ScrubEvery.Duration})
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

// serve registers the target and serves it until it fails or ctx ends. Then it closes the target, which blocks for as
// long as the disk hangs.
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

// close waits for the requests in flight and closes the target. A panic may leave the store's locks held, so that the
// store cannot be closed. In that case close shuts the underlying files instead, which cuts any blocked requests off
// from the disk.
func (x *served) close() error {
	closed := make(chan error, 1)
	go func() {
		x.use.drain()
		closed <- x.server.Close()
	}()
	select {
	case err := <-closed:
		return err
	case <-x.broken:
	}
	x.server.End() // otherwise its heartbeats would report the failure forever
	return x.disk.End()
}

// serve answers a request. The caller has entered x.use, and serve leaves it.
func (x *served) serve(ctx context.Context, r transport.Request, log *slog.Logger) {
	defer x.use.leave()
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

// setFailure records why the target is not served; nil means that it is served. It logs each change once.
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

// remedy returns advice to append to a bare system error, or "" if there is none.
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

// outage is like failure, but also returns when the failure began.
func (b *bay) outage() (since time.Time, why error) {
	if x := b.current.Load(); x != nil && x.server.Err() == nil {
		return time.Time{}, x.refusal() // not why: watchDisk may have reported a hang just before the disk answered
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if errors.Is(b.why, errRebuilding) {
		return b.since, fmt.Errorf("%w: %d%% done", b.why, b.rebuilt.Load())
	}
	return b.since, b.why
}

// report runs until ctx ends. Whenever the target is not served, it periodically sends the reason to the metadata
// service.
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
		if why == nil || id == nil || b.movedOn(*id) {
			continue
		}
		call, cancel := context.WithTimeout(ctx, 2*reportEvery)
		r := attr.TargetReport{Target: *id, Failed: true, Detail: why.Error(), Proof: b.proof()}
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
		if x := b.current.Load(); x != nil && x.id == c.Target && x.use.enter() {
			x.serve(ctx, r, d.log)
			return
		}
		st = wire.StatusUnavailable // the target may be back soon
	}
	_ = r.Reply(st, nil, nil, 0)
}
