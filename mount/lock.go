package mount

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// lockOwners are the owners of locks that were taken by fcntl(2) through this mount. An owner is a process or, for
// open-file-description locks (F_OFD_SETLK), an open file. The kernel does not say which, and reports the end of an
// owner only by closing:
//
//	FLUSH     a process has closed one of its descriptors of the file: all locks of that process on the file end
//	RELEASE   the last descriptor of an open file was closed. The processes that used it have sent their FLUSH
//	          before, so that the remaining owner is the open file itself
type lockOwners struct {
	mu     sync.Mutex
	files  map[lockOwner]map[*file]struct{} // the open files through which the owner took its locks
	ending map[lockOwner]chan struct{}      // closed when the owner's locks are released
}

type lockOwner struct {
	ino   rfs.InodeID
	owner uint64
}

// add records that o is about to take a lock through f. The kernel derives owner numbers from memory addresses, which
// it soon reuses. So add first waits until an earlier owner with the same number has released its locks.
func (l *lockOwners) add(ctx context.Context, o lockOwner, f *file) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.ending[o] != nil {
		if err := pause.Unlocked(ctx, &l.mu, l.ending[o]); err != nil {
			return err
		}
	}
	if l.files[o] == nil {
		l.files[o] = map[*file]struct{}{}
	}
	l.files[o][f] = struct{}{}
	if f.lockers == nil {
		f.lockers = map[lockOwner]struct{}{}
	}
	f.lockers[o] = struct{}{}
	return nil
}

// end forgets o, and reports whether it may hold locks. If so, the caller must release them and then call released.
func (l *lockOwners) end(o lockOwner) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.endLocked(o)
}

// endLocked is end with mu held.
func (l *lockOwners) endLocked(o lockOwner) bool {
	fs, ok := l.files[o]
	if !ok {
		return false
	}
	for f := range fs {
		delete(f.lockers, o)
	}
	delete(l.files, o)
	l.ending[o] = make(chan struct{})
	return true
}

// endFile is end for all owners that took locks through f, which is being closed, and through no other open file.
func (l *lockOwners) endFile(f *file) (ended []lockOwner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for o := range f.lockers {
		if delete(l.files[o], f); len(l.files[o]) == 0 && l.endLocked(o) {
			ended = append(ended, o)
		}
	}
	return ended
}

// heldThrough reports whether any owner may hold locks that it took through f.
func (l *lockOwners) heldThrough(f *file) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(f.lockers) > 0
}

// through returns these owners.
func (l *lockOwners) through(f *file) (owners []uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for o := range f.lockers {
		owners = append(owners, o.owner)
	}
	return owners
}

// tookThrough reports whether o took locks through f. The kernel reuses owner numbers, so the locks may belong to an
// earlier owner with the same number.
func (l *lockOwners) tookThrough(o lockOwner, f *file) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	_, took := f.lockers[o]
	return took
}

func (l *lockOwners) released(o lockOwner) {
	l.mu.Lock()
	defer l.mu.Unlock()
	close(l.ending[o])
	delete(l.ending, o)
}

// lockSpec translates a lock request. "To the end of the file" is MaxInt64 for the kernel, and MaxUint64 for the
// metadata service.
func lockSpec(in *fuse.LkIn) (attr.LockSpec, error) {
	s := attr.LockSpec{
		Owner: in.Owner, Flock: in.LkFlags&fuse.LK_FLOCK != 0, Start: in.Lk.Start, End: in.Lk.End, PID: in.Lk.Pid,
	}
	if s.End >= math.MaxInt64 || s.Flock {
		s.End = math.MaxUint64
	}
	if s.Flock { // the open file is the owner, and its number is never used again
		s.Owner, s.Start = in.Fh, 0
	}
	switch in.Lk.Typ {
	case unix.F_RDLCK:
		s.Type = attr.ReadLock
	case unix.F_WRLCK:
		s.Type = attr.WriteLock
	case unix.F_UNLCK:
		s.Type = attr.Unlock
	default:
		return s, rfs.ErrInvalid
	}
	return s, nil
}

func (fs *fileSystem) GetLk(cancel <-chan struct{}, in *fuse.LkIn, out *fuse.LkOut) fuse.Status {
	c := fs.begin("getlk", cancel, &in.InHeader)
	defer c.end()
	spec, err := lockSpec(in)
	if err != nil {
		return c.status(err)
	}
	f, err := fs.file(in.Fh)
	if err != nil {
		return c.status(err)
	}
	closing := fs.closing.beside(f)
	l, err := fs.c.TestLock(c, node(in.NodeId), spec)
	if l != nil && fs.closing.await(c, closing) {
		l, err = fs.c.TestLock(c, node(in.NodeId), spec)
	}
	if err != nil {
		return c.inodeStatus(err)
	}
	out.Lk = fuse.FileLock{Typ: unix.F_UNLCK}
	if l != nil {
		out.Lk = fuse.FileLock{Start: l.Start, End: min(l.End, math.MaxInt64), Typ: unix.F_WRLCK}
		if l.Type == attr.ReadLock {
			out.Lk.Typ = unix.F_RDLCK
		}
		if l.Session == fs.c.Session() { // a pid from another machine would be misleading
			out.Lk.Pid = l.PID
		}
	}
	return fuse.OK
}

func (fs *fileSystem) SetLk(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return fs.setLock("setlk", cancel, in, false)
}

// SetLkw waits for the lock. Unlike other requests, it fails with EINTR on any signal.
func (fs *fileSystem) SetLkw(cancel <-chan struct{}, in *fuse.LkIn) fuse.Status {
	return fs.setLock("setlkw", cancel, in, true)
}

func (fs *fileSystem) setLock(op string, cancel <-chan struct{}, in *fuse.LkIn, wait bool) fuse.Status {
	c := fs.begin(op, cancel, &in.InHeader)
	c.anySignal = wait
	defer c.end()
	spec, err := lockSpec(in)
	if err != nil {
		return c.status(err)
	}
	if spec.Type != attr.WriteLock { // it may end a write lock
		if st := fs.dropGuarded(cancel, &in.InHeader); !st.Ok() {
			return st
		}
	}
	if spec.Type == attr.Unlock {
		return c.inodeStatus(fs.c.Lock(c, node(in.NodeId), spec, false))
	}
	f, err := fs.file(in.Fh)
	if err != nil {
		return c.status(err)
	}
	closing := fs.closing.beside(f)
	if spec.Flock {
		f.flocked.Store(true)
	} else {
		o := lockOwner{node(in.NodeId), in.Owner}
		// A new open file may reuse the owner number of a closed file whose RELEASE has not arrived yet. It must not
		// inherit that file's locks.
		fs.closing.await(c, slices.DeleteFunc(slices.Clone(closing), func(x *closingFile) bool { return !fs.locks.tookThrough(o, x.f) }))
		if err := fs.locks.add(c, o, f); err != nil { // before the lock is taken: a close may overtake the answer
			return c.status(err)
		}
		fs.records.addLocker(o, in.Fh)
	}
	if wait {
		fs.hold.beginWait(c)
	}
	err = f.Lock(c, spec, wait)
	if wait && fs.hold.endWait(c) && err != nil && !pause.IsOver(cancel) {
		return postponed
	}
	if errors.Is(err, rfs.ErrWouldBlock) && fs.closing.await(c, closing) {
		err = f.Lock(c, spec, wait)
	}
	if err != nil {
		return c.inodeStatus(err)
	}
	return fs.dropGuarded(cancel, &in.InHeader)
}

// dropGuarded writes back and drops the file's pages when a lock is taken or released, so that locks also protect
// stores through mappings, as on NFS. It skips pages that no other client can use without a recall. It runs as a
// separate call because, unlike the wait for a lock, only a fatal signal may interrupt it.
func (fs *fileSystem) dropGuarded(cancel <-chan struct{}, h *fuse.InHeader) fuse.Status {
	ino := node(h.NodeId)
	drop := fs.opts.Cache == CachePage || fs.pages.hasReads(ino)
	if !drop && !fs.pins.Has(ino) {
		return fuse.OK
	}
	c := fs.begin("drop_pages", cancel, h)
	defer c.end()
	if drop {
		if err := pause.Await(c, fs.pages.startDrop(ino)); err != nil {
			return c.status(err)
		}
	}
	return c.status(fs.pins.Sync(c, ino, h.Pid))
}

// unlock releases all locks of o, however long that takes. If the calling process is killed, unlock returns early and
// the release continues in the background.
func (fs *fileSystem) unlock(c *call, o lockOwner) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer fs.locks.released(o)
		fs.unlockAll(c, o.ino, attr.LockSpec{Owner: o.owner})
	}()
	_ = pause.Await(c, done)
}

func (fs *fileSystem) unlockAll(c *call, ino rfs.InodeID, spec attr.LockSpec) {
	spec.End = math.MaxUint64
	err := fs.c.Lock(fair.With(fs.base, c.FairKey()), ino, spec, false)
	if errno, log := Errno(err); log {
		fs.logs.warn(c, errno, err)
	}
}
