package mount

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/client"
	"rfs/internal/base/fair"
	"rfs/internal/observe/trace"
	"rfs/transport"
)

// A call represents one kernel request in flight. It is also the context for the client calls that serve the request.
//
// The kernel sends an interrupt for every signal that reaches the waiting thread, also for a
// timer or a preemption of the Go runtime. Programs do not expect EINTR from regular files for those.
// So an interrupt ends a call only when it waits for a lock, where
// fcntl(2) may return EINTR, or when the thread is being killed. Then the call has to end, even when the
// cluster does not answer, because the kernel keeps a killed process until its request is answered.
//
// An exiting process closes its files, with a FLUSH for each. These come without interrupts, since signals do not
// reach the process any more.
type call struct {
	base      context.Context
	fs        *fileSystem
	op        string
	node      uint64
	unique    uint64 // the kernel's number of the request
	pid       uint32
	uid       uint32
	job       *job // in whose space the inode lies; nil on the mount of one job
	began     time.Time
	bytes     int        // file data transferred
	work      trace.Work // holds the trace id
	logged    error      // the error that was logged with that id
	interrupt <-chan struct{}
	anySignal bool // any signal ends it
	idle      bool // it waits for an event of a watch, which does not count as load
	isFlush   bool
	isData    bool                    // a READ or WRITE that a bandwidth limit may delay
	byRing    bool                    // it came through a ring, not through FUSE
	owes      bool                    // its user or job was in debt when it began (debts.go)
	sharers   *fileUsers              // those who need the pages or the file that the kernel has locked; or nil
	retry     *retry                  // the thread's retry, whose clock this call has paused; or nil
	owner     uint64                  // the process's lock owner number; 0 if unknown
	waits     atomic.Pointer[waiting] // nil until the call first waits or ends
}

// waiting is the part of a call's context that most calls never need.
type waiting struct {
	context.Context
	cancel  context.CancelFunc
	watcher atomic.Pointer[time.Timer]
}

func newWaiting(base context.Context) *waiting {
	w := new(waiting)
	w.Context, w.cancel = context.WithCancel(base)
	return w
}

// neverWaited is the context of all calls that have ended without waiting.
var neverWaited = func() *waiting {
	w := newWaiting(context.Background())
	w.cancel()
	return w
}()

// begin starts a call, which may wait for a limit, and the caller must defer its end. If interrupt is nil, no
// program waits for the call, and an unmount does not cancel it.
func (fs *fileSystem) begin(op string, interrupt <-chan struct{}, h *fuse.InHeader) *call {
	fs.recent.dropAttr(h.Pid)
	id, base := fs.trace.Add(1), fs.calls.Any()
	if interrupt == nil {
		base = fs.base
	}
	c := &call{base: base, fs: fs, op: op, node: h.NodeId, unique: h.Unique, pid: h.Pid, uid: h.Uid, job: fs.spaces.jobOf(node(h.NodeId)), began: time.Now(), work: trace.Work{ID: id}, interrupt: interrupt, retry: fs.retries.pause(h.Pid)}
	fs.payDebt(c)
	return c
}

func (c *call) end() {
	now := time.Now()
	c.count(now)
	if c.retry != nil {
		c.retry.resume(now.Sub(c.began))
	}
	if c.byRing || c.waits.CompareAndSwap(nil, neverWaited) {
		return
	}
	w := c.waits.Load()
	w.cancel()
	if t := w.watcher.Load(); t != nil {
		t.Stop()
	}
}

// user returns the user for whom the kernel sent the request.
func (c *call) user() uint32 { return c.fs.users.of(c.uid, c.pid, c.began) }

func (c *call) context() context.Context {
	if w := c.waits.Load(); w != nil {
		return w.Context
	}
	return c.base
}

func (c *call) Deadline() (time.Time, bool) { return c.base.Deadline() }
func (c *call) Err() error                  { return c.context().Err() }

func (c *call) Value(key any) any {
	if transport.IsTraceKey(key) {
		return &c.work
	}
	if key == (fair.ContextKey{}) {
		return c
	}
	return c.context().Value(key)
}

// FairKey implements fair.Source.
func (c *call) FairKey() fair.Key {
	return fair.Key{User: fair.User(c.user()), Job: c.job.keyOr(c.fs.job)}
}

// jobOf returns the job of a client's session, as in fair.Key.
func jobOf(meta client.Meta) uint32 {
	type keyed interface {
		KeyOf(context.Context) fair.Key
	}
	if m, ok := meta.(keyed); ok {
		return m.KeyOf(context.Background()).Job
	}
	return 0
}

func (c *call) count(now time.Time) { c.countOne(now, c.node, c.bytes) }

// countOne adds one request on node id to the usage counters and the trace. A batch of reads calls it for each read.
func (c *call) countOne(now time.Time, id uint64, bytes int) {
	took := now.Sub(c.began)
	if c.anySignal || c.idle {
		took = 0 // waiting for a lock or a change does not count as load
	}
	uid := c.user()
	if n := c.fs.usage.in(c.job).of(uid, c.op); c.byRing {
		n.byRing.add(1, bytes, took)
	} else {
		n.byFUSE.add(1, bytes, took)
	}
	if c.interrupt == nil && !c.byRing {
		took = 0 // no program has waited
	}
	op := trace.Op{Name: c.op, Inode: node(id), UID: uid, PID: c.pid, Bytes: bytes}
	if c.logged != nil {
		op.Error = c.logged.Error()
	}
	c.fs.slow.Ended(&c.work, took, op)
}

// watchAfter is the age at which a call begins to watch its caller: most calls have ended by then.
const watchAfter = 20 * time.Millisecond

// Done implements context.Context. Being asked for the channel means that the call is about to block. So Done also
// wakes another worker for the next requests, and starts watching whether the caller gets killed.
func (c *call) Done() <-chan struct{} {
	if c.byRing { // a ring request occupies no worker, and its context ends with the program
		return c.base.Done()
	}
	if c.waits.Load() == nil {
		if w := newWaiting(c.base); !c.waits.CompareAndSwap(nil, w) {
			w.cancel()
		} else if c.fs.relieve(); c.interrupt != nil {
			w.watcher.Store(time.AfterFunc(watchAfter, c.watchCaller))
		}
	}
	return c.waits.Load().Done()
}

func (c *call) watchCaller() {
	c.fs.limited.watch(c)
	interrupt := c.interrupt
	var since time.Time
	if c.isFlush {
		since = c.fs.callers.closingSince(c.pid)
	} else if c.op == "ioctl" && fateOf(c.pid) == lives { // its one interrupt may have gone to a predecessor
		since = time.Now()
	} else {
		select {
		case <-c.Done():
			return
		case <-interrupt:
			interrupt, since = nil, time.Now()
		}
	}
	// The kernel sends only one interrupt. A thread that was first interrupted by a timer may be killed later, so keep
	// polling its fate.
	tick := time.NewTicker(200 * time.Millisecond)
	defer tick.Stop()
	for interrupt != nil || !c.anySignal {
		f := fateOf(c.pid)
		if f == unknown && c.fs.callers.hasAbandoned(c.owner) {
			f = dies
		}
		if time.Since(since) >= graceOf(f, interrupt == nil) {
			if f == unknown {
				c.fs.callers.abandon(c.owner)
			}
			break
		}
		select {
		case <-c.Done():
			return
		case <-interrupt:
			interrupt, since = nil, time.Now()
		case <-tick.C:
		}
	}
	c.waits.Load().cancel()
}

// status turns the client's error into the reply, and logs faults of the service.
func (c *call) status(err error) fuse.Status {
	if err == nil {
		return fuse.OK
	}
	if why := context.Cause(c.context()); errors.Is(why, rfs.ErrSessionLost) {
		err = why // the lost session is why the call was cancelled
	} else if why != nil {
		return fuse.EINTR // the caller went away, or the mount is ending
	}
	errno, log := Errno(err)
	if log {
		c.fs.logs.warn(c, errno, err)
	}
	return fuse.Status(errno)
}

// inodeStatus is status for calls that name an inode by its number. ESTALE for a removed inode makes
// the kernel look the path up again. Without that, open(2) of a path whose
// file was just replaced by rename(2) would find nothing, although the path always existed.
func (c *call) inodeStatus(err error) fuse.Status {
	if errors.Is(err, rfs.ErrNotFound) {
		err = rfs.ErrStale
	}
	return c.pathStatus(err)
}

// A limitedLog writes at most one line a second for each operation, and reports how many it suppressed. A program that
// writes to an unreachable cluster can fail a hundred thousand times a second.
type limitedLog struct {
	to *slog.Logger
	mu sync.Mutex
	// guarded by mu
	last    map[string]time.Time
	skipped map[string]int
}

func (l *limitedLog) warn(c *call, errno syscall.Errno, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	if now.Sub(l.last[c.op]) < time.Second {
		l.skipped[c.op]++
		return
	}
	l.to.Warn("request failed", "op", c.op, "inode", rfs.InodeID(c.node).String(), "errno", errno.Error(), "err", err,
		"trace", fmt.Sprintf("%016x", c.work.ID), "pid", c.pid, "more_like_it", l.skipped[c.op])
	l.last[c.op], l.skipped[c.op], c.logged = now, 0, err
}

// panicked answers a request whose handler panicked: the mount and all other requests go on.
func panicked(log *slog.Logger) func(any) fuse.Status {
	return func(v any) fuse.Status {
		log.Error("bug: a request's handler panicked; the request is answered with EIO", "panic", fmt.Sprint(v), "stack", string(debug.Stack()))
		return fuse.EIO
	}
}
