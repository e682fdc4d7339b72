package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"rfs"
	"rfs/internal/metrics"
	"rfs/transport"
	"rfs/transport/wire"
)

// targets has the connections to the storage daemons, one a node.
type targets struct {
	fs    *FS
	nonce uint64 // proves to targets that the session is this client's

	lines transport.Lines

	readers [2]readers // by size class

	mu       sync.Mutex
	byTarget map[rfs.TargetID]*targetStats
}

func (t *targets) init(fs *FS) {
	t.fs, t.lines.T, t.byTarget = fs, fs.cfg.Transport, map[rfs.TargetID]*targetStats{}
}

// call sends one request to a target, and measures its time. It writes the nonce into hdr, so two calls cannot share one.
func (t *targets) call(ctx context.Context, id rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
	return t.callInto(ctx, id, op, hdr, src, dst, nil)
}

// callInto is call whose reply's header goes into the given memory, if it fits.
func (t *targets) callInto(ctx context.Context, id rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf, into []byte) (transport.Reply, error) {
	conn, err := t.conn(ctx, id)
	if err != nil {
		return transport.Reply{}, targetError(id, err)
	}
	return t.callOver(ctx, conn, t.statsOf(id), id, op, hdr, src, dst, into)
}

func targetError(id rfs.TargetID, err error) error { return fmt.Errorf("target %v: %w", id, err) }

// callOver is callInto over the connection to the target's node.
func (t *targets) callOver(ctx context.Context, conn transport.Conn, seen *targetStats, id rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf, into []byte) (transport.Reply, error) {
	wire.SetNonce(hdr, t.nonce)
	begin := time.Now()
	rep, err := transport.CallInto(ctx, conn, op, hdr, src, dst, into)
	if err != nil {
		return rep, fmt.Errorf("target %v: %v: %w", id, op, err)
	}
	now := time.Now()
	seen.answered.Store(now.UnixNano())
	seen.observe(op, now.Sub(begin))
	if op == wire.OpPrepare && rep.Status == wire.StatusNotFound {
		t.report(id, errElsewhere)
	}
	return rep, nil
}

// errElsewhere means that a daemon does not have the target: the address that the target's node advertises leads to another node.
var errElsewhere = errors.New("another daemon answers at its address")

// conn returns the connection to the node of a target.
func (t *targets) conn(ctx context.Context, id rfs.TargetID) (transport.Conn, error) {
	at := t.fs.Map().NodeOf(id)
	if at == nil {
		return nil, errNoTarget
	}
	return t.lines.Conn(ctx, at.Addr)
}

// report tells the metadata service that a target gave no answer, once a second
// at most. The service decides whether the target is down, and the map says so. A call
// that this client gave up is no fault of the target.
func (t *targets) report(id rfs.TargetID, err error) {
	if errors.Is(err, context.Canceled) {
		return
	}
	fs := t.fs
	seen := t.statsOf(id)
	t.mu.Lock()
	now := time.Now()
	due := now.Sub(seen.reported) > time.Second
	if due {
		seen.reported = now
	}
	t.mu.Unlock()
	if !due || fs.ctx.Err() != nil {
		return
	}
	metrics.Retries.WithLabelValues("broken").Inc()
	fs.log.Warn("target gave no answer", "target", id, "err", err)
	fs.work.Go(func() {
		ctx, cancel := context.WithTimeout(fs.ctx, fs.cfg.CallTimeout)
		defer cancel()
		if fs.meta.ReportTarget(ctx, id, err.Error()) == nil { // a hint, after which there may be a newer map
			_ = fs.refresh(ctx)
		}
	})
}

// targetStats is this client's experience with a target.
type targetStats struct {
	prepare, read, sync prometheus.Observer
	around              prometheus.Counter
	reported            time.Time    // guarded by targets.mu
	next                *flush       // to be sent; guarded by targets.mu
	flushing            bool         // a goroutine sends flushes; guarded by targets.mu
	answered            atomic.Int64 // when the last answer came, in ns since 1970
	paces               [2]pace      // by size class
}

// requestSeconds is the latency of requests by target.
var requestSeconds = func() *prometheus.HistogramVec {
	v := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name:    "rfs_client_target_seconds",
		Help:    "Time from a request to a target to its answer.",
		Buckets: prometheus.ExponentialBuckets(50e-6, 2, 20),
	}, []string{"op", "target"})
	metrics.Registry.MustRegister(v)
	return v
}()

// readsAround counts reads around slow targets.
var readsAround = func() *prometheus.CounterVec {
	v := prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "rfs_client_reads_around_total",
		Help: "Reads whose bytes were rebuilt from other targets, because this one is slow.",
	}, []string{"target"})
	metrics.Registry.MustRegister(v)
	return v
}()

func (t *targets) statsOf(id rfs.TargetID) *targetStats {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.seen(id)
}

// seen is statsOf with mu held.
func (t *targets) seen(id rfs.TargetID) *targetStats {
	s := t.byTarget[id]
	if s == nil {
		name := id.String()
		s = &targetStats{
			prepare: requestSeconds.WithLabelValues(wire.OpPrepare.String(), name),
			read:    requestSeconds.WithLabelValues(wire.OpRead.String(), name),
			sync:    requestSeconds.WithLabelValues(wire.OpSync.String(), name),
			around:  readsAround.WithLabelValues(name),
		}
		t.byTarget[id] = s
	}
	return s
}

func (s *targetStats) observe(op wire.Op, d time.Duration) {
	switch op {
	case wire.OpPrepare:
		s.prepare.Observe(d.Seconds())
	case wire.OpSync:
		s.sync.Observe(d.Seconds())
	case wire.OpRead:
		s.read.Observe(d.Seconds())
	}
}
