package vfs

import (
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// A Guard is a file system that counts the running operations. It lets its owner detect a hung disk, and cut off all
// use of the disk even while files are open:
//
//	operation   counts in inFlight[now] until it returns
//	Tick        moves now to the next place of the ring; if an operation still
//	            counts there, it is overdue, and now stays
//	End         makes all later operations fail; closes files, and locks after the last operation
//
// An overloaded disk also has overdue operations, but unlike a hung one it still completes other slow ones. It then
// gets busyTicks more time. Fast operations prove nothing, because the page cache may have served them.
//
// The guard adds two atomic additions to each operation.
type Guard struct {
	FS
	inFlight [GuardTicks]atomic.Int64
	now      atomic.Uint32
	ended    atomic.Bool
	ticks    atomic.Int64 // calls of Tick
	busyTo   atomic.Int64 // the disk counts as overloaded until this tick
	stalled  int          // consecutive ticks in which g.now could not advance; only Tick uses it

	mu   sync.Mutex
	open map[io.Closer]closeOrder
}

// A closeOrder says when End closes a file or a lock.
type closeOrder int

const (
	// atOnce is for the files of this package, which pin their descriptors during a call.
	atOnce closeOrder = iota
	// whenIdle is for Pebble's files. A running call could use a descriptor's number after it has passed to another file.
	whenIdle
	// afterFiles is for locks, because a running call may still change the disk.
	afterFiles
)

// GuardTicks is the number of calls of Tick after which an operation is overdue.
const GuardTicks = 8

const busyTicks = 5 * GuardTicks

// NewGuard returns a guard of fsys.
func NewGuard(fsys FS) *Guard { return &Guard{FS: fsys, open: map[io.Closer]closeOrder{}} }

// Tick reports whether an operation is overdue, that is, has been running for 7 to 8 ticks. An overloaded disk gets
// more time. A single goroutine must call Tick at regular intervals.
func (g *Guard) Tick() (overdue bool) {
	tick, next := g.ticks.Add(1), (g.now.Load()+1)%GuardTicks
	if g.inFlight[next].Load() > 0 {
		g.stalled++
		return tick >= g.busyTo.Load() || g.stalled > busyTicks
	}
	g.stalled = 0
	g.now.Store(next)
	return false
}

// Idle reports whether no operation is under way.
func (g *Guard) Idle() bool {
	for i := range g.inFlight {
		if g.inFlight[i].Load() > 0 {
			return false
		}
	}
	return true
}

// End makes all later operations fail with fs.ErrClosed, and closes all files and locks. It waits for the running
// operations.
func (g *Guard) End() error {
	g.ended.Store(true)
	g.mu.Lock()
	open := g.open
	g.open = map[io.Closer]closeOrder{}
	g.mu.Unlock()
	var errs []error
	closeAll := func(these closeOrder) {
		for c, order := range open {
			if order == these {
				errs = append(errs, c.Close())
			}
		}
	}
	closeAll(atOnce)
	for !g.Idle() {
		time.Sleep(10 * time.Millisecond)
	}
	closeAll(whenIdle)
	closeAll(afterFiles)
	return errors.Join(errs...)
}

// guarded counts an operation while it is under way.
func guarded[T any](g *Guard, op, name string, f func() (T, error)) (none T, err error) {
	at := &g.inFlight[g.now.Load()]
	at.Add(1)
	defer at.Add(-1)
	if g.ended.Load() {
		return none, &os.PathError{Op: op, Path: name, Err: os.ErrClosed}
	}
	began := g.ticks.Load()
	result, err := f()
	if tick := g.ticks.Load(); err == nil && tick > began+1 { // the operation took at least one full tick
		g.busyTo.Store(tick + GuardTicks)
	}
	return result, err
}

func (g *Guard) do(op, name string, f func() error) error {
	_, err := guarded(g, op, name, func() (struct{}, error) { return struct{}{}, f() })
	return err
}

// tracked is like guarded, for an operation that opens a file or takes a lock. It registers the result so that End
// closes it, or closes it at once if the guard has ended meanwhile.
func tracked[T io.Closer](g *Guard, order closeOrder, op, name string, open func() (T, error)) (T, error) {
	return guarded(g, op, name, func() (T, error) {
		c, err := open()
		if err != nil {
			return c, err
		}
		g.mu.Lock()
		defer g.mu.Unlock()
		if g.ended.Load() {
			return c, errors.Join(os.ErrClosed, c.Close())
		}
		g.open[c] = order
		return c, nil
	})
}

func (g *Guard) close(c io.Closer) error {
	g.mu.Lock()
	_, open := g.open[c]
	delete(g.open, c)
	g.mu.Unlock()
	if !open {
		return os.ErrClosed
	}
	return c.Close()
}

func (g *Guard) file(op, name string, open func() (File, error)) (File, error) {
	f, err := tracked(g, atOnce, op, name, open)
	if err != nil {
		return nil, err
	}
	return &guardedFile{f, g, name}, nil
}

func (g *Guard) Create(name string) (File, error) {
	return g.file("create", name, func() (File, error) { return g.FS.Create(name) })
}

func (g *Guard) Open(name string, m Mode) (File, error) {
	return g.file("open", name, func() (File, error) { return g.FS.Open(name, m) })
}

func (g *Guard) Mkdir(name string) error {
	return g.do("mkdir", name, func() error { return g.FS.Mkdir(name) })
}

func (g *Guard) Remove(name string) error {
	return g.do("remove", name, func() error { return g.FS.Remove(name) })
}

func (g *Guard) Rename(oldname, newname string) error {
	return g.do("rename", oldname, func() error { return g.FS.Rename(oldname, newname) })
}

func (g *Guard) List(dir string) ([]string, error) {
	return guarded(g, "list", dir, func() ([]string, error) { return g.FS.List(dir) })
}

func (g *Guard) Stat(name string) (os.FileInfo, error) {
	return guarded(g, "stat", name, func() (os.FileInfo, error) { return g.FS.Stat(name) })
}

func (g *Guard) SyncDir(dir string) error {
	return g.do("sync", dir, func() error { return g.FS.SyncDir(dir) })
}

func (g *Guard) Usage(dir string) (Usage, error) {
	return guarded(g, "statfs", dir, func() (Usage, error) { return g.FS.Usage(dir) })
}

func (g *Guard) Lock(name string) (io.Closer, error) { return g.lock(name, g.FS.Lock) }

func (g *Guard) lock(name string, lock func(string) (io.Closer, error)) (io.Closer, error) {
	l, err := tracked(g, afterFiles, "lock", name, func() (io.Closer, error) { return lock(name) })
	if err != nil {
		return nil, err
	}
	return guardedLock{l, g}, nil
}

type guardedLock struct {
	l io.Closer
	g *Guard
}

func (l guardedLock) Close() error { return l.g.close(l.l) }

type guardedFile struct {
	File
	g    *Guard
	name string
}

func (f *guardedFile) ReadAt(p []byte, off int64) (int, error) {
	return guarded(f.g, "read", f.name, func() (int, error) { return f.File.ReadAt(p, off) })
}

func (f *guardedFile) WriteAt(p []byte, off int64) (int, error) {
	return guarded(f.g, "write", f.name, func() (int, error) { return f.File.WriteAt(p, off) })
}

func (f *guardedFile) Sync() error { return f.g.do("sync", f.name, f.File.Sync) }

func (f *guardedFile) Truncate(size int64) error {
	return f.g.do("truncate", f.name, func() error { return f.File.Truncate(size) })
}

func (f *guardedFile) Allocate(off, n int64) error {
	return f.g.do("allocate", f.name, func() error { return f.File.Allocate(off, n) })
}

func (f *guardedFile) Close() error { return f.g.close(f.File) }
