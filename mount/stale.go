package mount

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// retries are the threads that got ESTALE, because the name that they had looked up changed before they used it. The
// kernel then walks the path once more, in the same system call, and returns the next ESTALE to the program.
type retries struct {
	threads sync.Map // thread id -> *retry
	found   sync.Map // inode -> *foundInode

	isBlocked func(tid uint32) bool // reports whether the thread is waiting for a lock in the kernel
}

// A retry is the time in which a thread may be walking its path for the second time.
type retry struct {
	moving atomic.Uint64 // the directory node that the thread's last LOOKUP may have moved, or 0

	mu       sync.Mutex    // guards all below
	until    time.Duration // deadline, measured from the start of this process
	requests int           // the thread's requests in flight
	expiry   *time.Timer
}

// retryTime is how long a thread stays in retries, not counting the time that it spends waiting. lookupAndKeep holds a
// file open for the same time.
const retryTime = time.Second

// retryTick is how often the mount checks whether a retrying thread is blocked in the kernel. It may be waiting for a
// directory's lock, which other threads hold during slow requests.
const retryTick = retryTime / 8

var started = time.Now()

func (r *retries) of(tid uint32) *retry {
	x, _ := r.threads.Load(tid)
	try, _ := x.(*retry)
	return try
}

func (r *retries) has(tid uint32) bool { return r.of(tid) != nil }

// add records that a thread is about to get ESTALE. If moving is not 0, the ESTALE comes from the kernel itself, and
// only if it fails to move that directory node.
func (r *retries) add(tid uint32, moving uint64) {
	x := &retry{until: time.Since(started) + retryTime}
	x.moving.Store(moving)
	x.mu.Lock()
	defer x.mu.Unlock()
	x.expiry = time.AfterFunc(retryTick, func() { r.tick(tid, x) })
	r.threads.Store(tid, x)
}

// tick ends a retry whose time is over.
func (r *retries) tick(tid uint32, x *retry) {
	if r.of(tid) != x {
		return
	}
	blocked := r.isBlocked(tid)
	x.mu.Lock()
	defer x.mu.Unlock()
	if blocked {
		x.until += retryTick
	}
	switch {
	case x.requests > 0: // resume starts the clock again
	case x.left() <= 0:
		r.threads.CompareAndDelete(tid, x)
	default:
		x.expiry.Reset(min(x.left(), retryTick))
	}
}

// left returns the time until the retry ends. mu is held.
func (x *retry) left() time.Duration { return x.until - time.Since(started) }

// end removes a thread from retries when its system call ends. Id 0 is left to expire, because all threads outside the
// mount's pid namespace share it, and another of them may still be retrying.
func (r *retries) end(tid uint32) {
	if tid != 0 {
		r.threads.Delete(tid)
	}
}

// moved is called for each LOOKUP and GETATTR. It reports whether this is the thread's first one since add, and is for
// the moving node. That shows that the kernel has moved the dentry.
func (r *retries) moved(tid uint32, id uint64) bool {
	x := r.of(tid)
	if x == nil || x.moving.Swap(0) != id || id == 0 {
		return false
	}
	r.end(tid)
	return true
}

// pause stops a retrying thread's clock for the duration of a request. If the result is not nil, the caller must call
// its resume method.
func (r *retries) pause(tid uint32) *retry {
	x := r.of(tid)
	if x != nil {
		x.mu.Lock()
		defer x.mu.Unlock()
		x.requests++
		x.expiry.Stop()
	}
	return x
}

// resume restarts the clock. Only slow requests extend the deadline, or a busy thread would stay in retries for a long
// time.
func (x *retry) resume(took time.Duration) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if took > watchAfter {
		x.until += took
	}
	x.requests--
	x.expiry.Reset(min(x.left(), retryTick))
}

// lookupAndKeep is Lookup for a thread that tries again. It keeps the file that it finds open for 1 s, so that the
// thread can open it even if another client removes the name.
func (fs *fileSystem) lookupAndKeep(c context.Context, dir rfs.InodeID, name string) (attr.Attr, error) {
	for {
		a, err := fs.c.Lookup(c, dir, name)
		if err != nil || a.IsDir() {
			return a, err
		}
		if !a.IsRegular() {
			if err := fs.keepFound(c, &a); !isGone(err) {
				return a, err
			}
			continue
		}
		if err := fs.keepOpen(c, a.Inode); !isGone(err) {
			return a, err
		}
	}
}

func (fs *fileSystem) keepOpen(c context.Context, ino rfs.InodeID) error {
	f, err := fs.c.Open(c, ino, client.OpenRead)
	if err != nil {
		return err
	}
	id := fs.files.add(&file{File: f})
	time.AfterFunc(retryTime, func() {
		if f, ok := fs.files.remove(id); ok {
			_ = f.Close(fs.base) // it was open for reading: no bytes can be lost
		}
	})
	return nil
}

// A foundInode is a symbolic link or special file that lookupAndKeep found for a retrying thread.
type foundInode struct {
	attr   *fuse.Attr
	target string // set for a symbolic link
}

// keepFound caches a symbolic link or special file for 1 s, because another client may replace it before the thread
// asks about it.
func (fs *fileSystem) keepFound(c context.Context, a *attr.Attr) (err error) {
	f := &foundInode{attr: kernelAttr(a)}
	if a.Type() == attr.TypeLink {
		if f.target, err = fs.c.Readlink(c, a.Inode); err != nil {
			return err
		}
	}
	fs.retries.keep(a.Inode, f)
	return nil
}

func (r *retries) keep(ino rfs.InodeID, f *foundInode) {
	r.found.Store(ino, f)
	time.AfterFunc(retryTime, func() { r.found.CompareAndDelete(ino, f) })
}

func kernelAttr(a *attr.Attr) *fuse.Attr {
	out := new(fuse.Attr)
	fillAttr(out, a)
	return out
}

func isGone(err error) bool { return errors.Is(err, rfs.ErrNotFound) || errors.Is(err, rfs.ErrStale) }

// pathStatus is status for calls that may come from a path. If the path has led to a removed inode, ESTALE makes the
// kernel walk it again. It does that once, so the second time the answer is ENOENT: the path begins in a removed
// directory, or did not exist at a moment during the call.
func (c *call) pathStatus(err error) fuse.Status {
	if errors.Is(err, rfs.ErrStale) {
		again := c.fs.retries.has(c.pid)
		if c.fs.retries.add(c.pid, 0); again {
			return fuse.ENOENT
		}
	}
	return c.status(err)
}

// lastAttr answers a GETATTR for a deleted inode with its last known attributes, as a local file system does. It
// returns false if it has none.
func (fs *fileSystem) lastAttr(h *fuse.InHeader, out *fuse.Attr) bool {
	if last, ok := fs.removed.Load(h.NodeId); ok {
		*out = *last.(*fuse.Attr)
		return true
	}
	if last, ok := fs.retries.found.Load(node(h.NodeId)); ok {
		*out = *last.(*foundInode).attr
		return true
	}
	// The kernel may have cached a name that refers to another inode by now.
	if fs.opts.EntryTimeout > 0 && !fs.retries.has(h.Pid) {
		return false
	}
	last, ok := fs.nodes.lastAttr(h.NodeId)
	*out = last
	return ok
}

// timesIn returns how long the kernel may keep the names in a directory.
func (fs *fileSystem) timesIn(dir uint64) client.KernelTimes {
	if fs.nodes.isDoubled(dir) {
		return keepNothing{}
	}
	return fs.times()
}

// times returns how long the kernel may keep names and attributes. A successor of the mount would not wait for them.
func (fs *fileSystem) times() client.KernelTimes {
	if fs.hold.near.Load() {
		return keepNothing{}
	}
	return fs.granted
}
