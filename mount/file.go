package mount

import (
	"cmp"
	"errors"
	"io"
	"math"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/zerocopy"
	"rfs/mount/internal/hub"
	"rfs/mount/internal/pinned"
	"rfs/raftmeta/attr"
)

// A file is an open file as the kernel holds it.
type file struct {
	*resume.File
	hub.Bindings
	access uint32 // O_RDONLY, O_WRONLY or O_RDWR; also enforced for ring requests
	kept   *keptFile
	// noCaps and noIDs cache the finding that the file has no capabilities, and no set-ID bits, that a write would
	// have to clear. Each is valid while it equals fileSystem.privileged+1.
	noCaps, noIDs atomic.Uint64
	lockers       map[lockOwner]struct{} // owners that took locks through this file; guarded by lockOwners.mu
	pageLife      pageLife
	trial         trial
	advice        advice
	mayRollBack   atomic.Bool   // see rollback.go
	session       rfs.SessionID // the session in which it was opened
	toldShrink    atomic.Uint64 // the LastShrink that the kernel knows of
	toldSize      atomic.Int64  // the size at that time; LastShrink can change before the size does
	doubtsSize    atomic.Bool   // a truncation just before the open may not have reached the kernel
	direct        bool          // it was opened with FOPEN_DIRECT_IO
	syncs         bool          // it was opened with O_SYNC or O_DSYNC
	noFlush       bool          // it was opened with FOPEN_NOFLUSH
	oldAtime      atomic.Bool   // reads bypassed FUSE, so the kernel's cached access time is stale
	mapped        atomic.Bool   // pages were read through it for a writable mapping
	flocked       atomic.Bool   // flock(2) was called for it
	interrupted   atomic.Bool   // readPages has already failed a READ with EINTR during a drop
	closing       atomic.Bool   // its size may be out of date
	since         time.Time     // when it was opened
	opener        uint32        // user who opened it, since a RELEASE names none
	closed        func()        // returned by KernelTimes.KeepNew, and called at RELEASE; may be nil
}

// openFlags translates the flags of open(2). It ignores O_APPEND, which can be toggled while the file is open, so each
// WRITE carries that flag itself.
func (fs *fileSystem) openFlags(flags uint32) client.OpenFlags {
	f := map[uint32]client.OpenFlags{
		unix.O_RDONLY: client.OpenRead, unix.O_WRONLY: client.OpenWrite, unix.O_RDWR: client.OpenRead | client.OpenWrite,
	}[flags&unix.O_ACCMODE]
	if flags&unix.O_TRUNC != 0 {
		f |= client.OpenTruncate | client.OpenWrite
	}
	if flags&(unix.O_SYNC|unix.O_DSYNC) != 0 {
		f |= client.OpenSync
	}
	if flags&unix.O_DIRECT != 0 {
		f |= client.OpenDirect
	}
	if flags&unix.O_NOATIME != 0 {
		f |= client.OpenNoAtime
	}
	if fs.opts.Cache != CachePage && !fs.mustCache(flags) {
		f |= client.OpenReadFirst
	}
	if fs.opts.StrictAtime {
		f |= client.OpenStrictAtime
	}
	return f
}

// opened registers f and fills in the reply to its OPEN or CREATE. unprivileged says that the file is known to have no
// set-ID bits and no capabilities.
func (fs *fileSystem) opened(c *call, f *file, unprivileged bool, flags uint32, out *fuse.OpenOut) {
	if unprivileged {
		now := fs.privileged.Load() + 1
		f.noCaps.Store(now)
		f.noIDs.Store(now)
	}
	version, _ := f.Versions()
	f.access, f.syncs, f.session = flags&unix.O_ACCMODE, flags&unix.O_DSYNC != 0, fs.c.Session()
	f.noteTold(f.LastShrink(), f.Size())
	f.doubtsSize.Store(flags&unix.O_TRUNC == 0 && fs.sizes.mayBeLonger(f.Inode(), f.Size()))
	keep := fs.kept.open(f.Inode(), f, version, f.Content())
	if f.direct = !fs.mustCache(flags) && !fs.usesPageCache(c, f, flags); f.direct {
		out.OpenFlags = fuse.FOPEN_DIRECT_IO | fuse.FOPEN_PARALLEL_DIRECT_WRITES
	}
	f.countCached()
	if fs.pages.buffered.on && f.access == unix.O_RDWR { // pages from before the file could be mapped take no stores
		keep = keep && f.kept.paged.Load()
	}
	// FLUSH can be skipped only if the kernel manages the locks. Otherwise it is the mount's only sign that a process
	// has closed the file and so lost its locks: the kernel sends no unlock for locks that it has no record of.
	if f.noFlush = fs.opts.LocalLocks && f.access == unix.O_RDONLY && flags&unix.O_TRUNC == 0 && f.Size() <= smallFile; f.noFlush {
		out.OpenFlags |= fuse.FOPEN_NOFLUSH
	}
	f.since = c.began
	out.Fh = fs.files.add(f)
	fs.records.opened(f, out.Fh, c.unique)
	if keep {
		out.OpenFlags |= fuse.FOPEN_KEEP_CACHE
	}
	if !f.direct && f.access == unix.O_RDONLY && (keep || f.Size() == 0) { // the kernel answers reads by itself
		f.NoteRead()
		f.oldAtime.Store(f.ReadUnreported())
	}
}

// countCached counts a new handle if it uses the page cache. keptPages.beginClose undoes that.
func (f *file) countCached() {
	if f.direct {
		return
	}
	if f.kept.cached.Add(1); f.buffers() && f.kept.buffering.Add(1) == 1 {
		f.kept.noCaps.Store(f.noCaps.Load())
	}
}

func (fs *fileSystem) Open(cancel <-chan struct{}, in *fuse.OpenIn, out *fuse.OpenOut) fuse.Status {
	c := fs.begin("open", cancel, &in.InHeader)
	defer c.end()
	if in.Flags&unix.O_TRUNC != 0 {
		defer fs.recent.noteChange(in.NodeId)
		defer fs.sizes.beginTruncate(node(in.NodeId), 0)(true)
		if err := fs.dropPrivileges(c, c.killsIDs(in.Mode&fuse.OPEN_KILL_SUIDGID)); err != nil {
			return c.inodeStatus(err)
		}
		if err := fs.pins.BeforeChange(c, node(in.NodeId), 0, math.MaxInt64); err != nil {
			return c.inodeStatus(err)
		}
	}
	f, err := fs.c.Open(c, node(in.NodeId), fs.openFlags(in.Flags))
	if err != nil {
		return c.inodeStatus(err)
	}
	fs.retries.end(in.Pid)
	if in.Flags&unix.O_ACCMODE != unix.O_RDONLY {
		fs.writers.note(c, node(in.NodeId))
		fs.moves.Made(in.Pid, node(in.NodeId))
	}
	fs.opened(c, &file{File: f, opener: c.user()}, false, in.Flags, out)
	return fuse.OK
}

// file returns the handle of a request.
func (fs *fileSystem) file(id uint64) (*file, error) {
	if f, ok := fs.files.get(id); ok {
		return f, nil
	}
	return nil, syscall.EBADF
}

// withFile runs do with the request's open file, and turns its error into the reply.
func (fs *fileSystem) withFile(op string, cancel <-chan struct{}, h *fuse.InHeader, id uint64, do func(*call, *file) error) fuse.Status {
	c := fs.begin(op, cancel, h)
	defer c.end()
	f, err := fs.file(id)
	if err == nil {
		err = do(c, f)
	}
	return c.status(err)
}

func (fs *fileSystem) Read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte) (fuse.ReadResult, fuse.Status) {
	if fs.opts.Debug || !fs.worthLoan(in) { // the debug log would miss a zero-copy reply
		return fs.read(cancel, in, buf, nil)
	}
	a := lentAnswers.Get().(*lentAnswer)
	defer lentAnswers.Put(a)
	defer a.loan.Return()
	result, st := fs.read(cancel, in, buf, &a.loan)
	if !st.Ok() || !a.loan.Has() {
		return result, st
	}
	fs.answerLent(in.Unique, a)
	return nil, answered
}

// read carries out a READ. If loan is not nil, the client may lend its own buffers through it instead of filling buf.
func (fs *fileSystem) read(cancel <-chan struct{}, in *fuse.ReadIn, buf []byte, loan *zerocopy.Loan) (fuse.ReadResult, fuse.Status) {
	c := fs.begin("read", cancel, &in.InHeader)
	c.owner, c.isData = in.LockOwner, true
	defer c.end()
	f, err := fs.file(in.Fh)
	if err != nil {
		return nil, c.status(err)
	}
	var n int
	forCache, writable := in.ReadFlags&fuse.READ_LOCKOWNER == 0, in.Flags&unix.O_ACCMODE == unix.O_RDWR
	defer fs.pins.EndRead(fs.pins.BeginRead())
	if off := int64(in.Offset); forCache {
		defer fs.pages.buffered.endMove(fs.pages.buffered.beginMove(pageSpan{f.Inode(), off, int64(len(buf))}))
		c.sharers = &f.kept.users
		setOnce(&f.kept.read)
		f.kept.notePages()
		f.kept.habit.notePages(len(buf), f.direct)
		fs.trials.read(&f.trial, len(buf))
		if err = fs.pages.upgrades.await(c, f, off, len(buf)); err == nil {
			err = fs.pins.beforeFill(c, f.Inode(), off, len(buf))
		}
	} else {
		setOnce(&f.advice.readsDirectly)
		f.kept.habit.noteDirect(off, len(buf))
		fs.beforeDirectRead(f, off, len(buf))
		err = fs.pins.BeforeRead(c, f.Inode(), off, off+int64(len(buf)))
	}
	if errors.Is(err, pinned.ErrReadAhead) {
		return nil, fuse.EAGAIN
	} else if err != nil {
		return nil, c.status(err)
	}
	if forCache && writable {
		f.learnShare(in.Pid)
		fs.pins.beforeStores(c, f, int64(in.Offset), len(buf))
	}
	// The padded last page of a file that others may extend never stays, whatever the options say (tails.go).
	if forCache && (fs.isCoherent(f) || f.Shared() && int64(in.Offset)+int64(len(buf)) > f.Size()) {
		if n, err = fs.readPages(c, f, writable, buf, int64(in.Offset)); in.Offset == 0 && n > 0 {
			f.kept.code.Store(isCode(buf[:n]))
		}
	} else {
		n, err = f.ReadZeroCopy(c, buf, int64(in.Offset), zerocopy.Dest{Loan: loan})
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, c.status(err)
	}
	c.bytes = n
	return fuse.ReadResultData(buf[:n]), fuse.OK
}

func (fs *fileSystem) Write(cancel <-chan struct{}, in *fuse.WriteIn, data []byte) (n uint32, st fuse.Status) {
	defer fs.recent.noteChange(in.NodeId)
	st = fs.withFile("write", cancel, &in.InHeader, in.Fh, func(c *call, f *file) (err error) {
		c.owner, c.isData = in.LockOwner, in.WriteFlags&fuse.WRITE_CACHE == 0
		if !c.isData { // the write-back of a mapping names no user
			c.uid = f.opener
		}
		c.sharers = &f.kept.writers
		defer f.kept.changed.note(f.kept.changed.begin(in.Pid))
		if f.isBuffered(in) {
			c.bytes, err = writeBuffered(c, f, in, data)
		} else {
			c.bytes, err = write(c, f, in, data)
		}
		if c.bytes > 0 && f.owesSync(in) {
			if failed := f.Sync(c); failed != nil {
				c.bytes, err = 0, failed
			}
		}
		if c.bytes < len(data) {
			f.noteFailure(in.Flags)
			f.kept.leases.end() // some of the bytes may have landed
		}
		if n = uint32(c.bytes); n > 0 { // a short write; the program gets the error when it writes the rest
			return nil
		}
		return err
	})
	return n, st
}

// owesSync reports whether a WRITE has RWF_DSYNC or RWF_SYNC. The kernel sends an FSYNC only after a buffered one.
func (f *file) owesSync(in *fuse.WriteIn) bool {
	return in.Flags&unix.O_DSYNC != 0 && !f.syncs && in.WriteFlags&fuse.WRITE_CACHE == 0 && !f.isBuffered(in)
}

func write(c *call, f *file, in *fuse.WriteIn, data []byte) (n int, err error) {
	mapped := in.WriteFlags&fuse.WRITE_CACHE != 0 // from a mapping: the bytes keep their offset, also with O_APPEND
	if mapped {
		setOnce(&f.kept.stored)
		b := &c.fs.pages.buffered
		defer b.endMove(b.beginMove(pageSpan{f.Inode(), int64(in.Offset), int64(len(data))}))
	}
	if err := c.fs.beforeWrite(c, f, !mapped && c.killsIDs(in.WriteFlags&fuse.WRITE_KILL_SUIDGID)); err != nil {
		return 0, err
	}
	if !mapped {
		was := c.fs.beforeWriteGrowth(f, in)
		defer func() {
			c.fs.guardWrite(c, f, int64(in.Offset), n, was)
			if n > 0 && in.Flags&unix.O_APPEND != 0 { // the guard needs the size from before
				c.fs.sizes.noteAppend(f.Inode(), int64(in.Offset)+int64(n))
			}
		}()
	}
	if f.isBuffered(in) { // the kernel may have the write's own page locked
		f.kept.cleared.noteBuffered()
		defer c.fs.dropLastPages(c, f.kept, pageStart(int64(in.Offset)), recallWait)
	} else if !mapped {
		defer c.fs.dropLastPages(c, f.kept, int64(in.Offset), recallWait)
		defer f.kept.bypasses.end(c.fs.beginBypass(f, int64(in.Offset), int64(len(data))))
	}
	if !mapped {
		if err := c.fs.pins.BeforeChange(c, f.Inode(), int64(in.Offset), int64(in.Offset)+int64(len(data))); err != nil {
			return 0, err
		}
	}
	tails := &c.fs.pages.tails
	if in.Flags&unix.O_APPEND != 0 && !mapped {
		defer tails.end(tails.begin(f, math.MaxInt64))
		off, n, err := f.Append(c, data)
		if from := min(off, int64(in.Offset)); n > 0 { // the kernel's size grows over what others have appended
			c.fs.pages.wroteAround(f.Inode(), f, in, from, int(off-from)+n)
		}
		return n, err
	}
	if in.Offset > math.MaxInt64-uint64(len(data)) {
		return 0, rfs.ErrFileTooBig
	}
	if mapped {
		return c.fs.writeMapped(c, f, data, int64(in.Offset))
	}
	if !f.isBuffered(in) {
		defer tails.end(tails.begin(f, int64(in.Offset)+int64(len(data))))
	}
	n, err = f.WriteAt(c, data, int64(in.Offset))
	c.fs.pages.wroteAround(f.Inode(), f, in, int64(in.Offset), n)
	return n, err
}

func (fs *fileSystem) Fallocate(cancel <-chan struct{}, in *fuse.FallocateIn) fuse.Status {
	defer fs.recent.noteChange(in.NodeId)
	return fs.withFile("fallocate", cancel, &in.InHeader, in.Fh, func(c *call, f *file) (err error) {
		if in.Offset > math.MaxInt64-in.Length || in.Length > math.MaxInt64 {
			return rfs.ErrFileTooBig
		}
		if err := fs.beforeWrite(c, f, !isRoot(in.Pid)); err != nil {
			return err
		}
		defer f.kept.changed.note(f.kept.changed.begin(in.Pid))
		off, n := int64(in.Offset), int64(in.Length)
		if in.Mode&(unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_ZERO_RANGE) != 0 {
			defer f.kept.bypasses.end(fs.beginBypass(f, off, n))
			if err := fs.pins.BeforeChange(c, f.Inode(), off, off+n); err != nil {
				return err
			}
			fs.pins.Clears(f.Inode(), off, off+n)
			defer fs.dropSaved(f.Inode(), off, n)
		}
		if in.Mode&unix.FALLOC_FL_KEEP_SIZE == 0 {
			was := fs.beforeGrowth(f)
			defer func() {
				if err == nil {
					fs.sizes.noteEnd(f.Inode(), off+n)
					fs.dropLastPages(c, f.kept, off+n, recallWait)
					fs.guardExtension(c, f, off+n, was)
				}
			}()
		}
		switch in.Mode {
		case 0:
			return f.Allocate(c, client.AllocateExtend, off, n)
		case unix.FALLOC_FL_KEEP_SIZE:
			return f.Allocate(c, client.AllocateKeepSize, off, n)
		case unix.FALLOC_FL_PUNCH_HOLE | unix.FALLOC_FL_KEEP_SIZE, unix.FALLOC_FL_ZERO_RANGE | unix.FALLOC_FL_KEEP_SIZE:
			return f.Allocate(c, client.AllocatePunch, off, n)
		case unix.FALLOC_FL_ZERO_RANGE:
			return f.Allocate(c, client.AllocateZero, off, n)
		}
		return rfs.ErrUnsupported
	})
}

// copyChunk limits the bytes that one request copies, so that the program can handle signals in between.
const copyChunk = 16 << 20

// cloneChunk limits the bytes that one request clones, because the count in the reply has 32 bits.
const cloneChunk = 1<<32 - 4096

func (fs *fileSystem) CopyFileRange(cancel <-chan struct{}, in *fuse.CopyFileRangeIn) (uint32, fuse.Status) {
	defer fs.recent.noteChange(in.NodeIdOut)
	var n int64
	st := fs.withFile("copy_file_range", cancel, &in.InHeader, in.FhIn, func(c *call, src *file) error {
		dst, err := fs.file(in.FhOut)
		if err != nil {
			return err
		}
		c.node, c.job = in.NodeIdOut, cmp.Or(fs.spaces.jobOf(dst.Inode()), c.job)
		if err := fs.beforeWrite(c, dst, !isRoot(in.Pid)); err != nil {
			return err
		}
		from, to, most := int64(in.OffIn), int64(in.OffOut), int64(min(in.Len, cloneChunk))
		if err := dst.admitCopy(to, most); err != nil {
			return err
		}
		defer dst.kept.changed.note(dst.kept.changed.begin(in.Pid))
		was := fs.beforeGrowth(dst)
		defer func() { fs.guardWrite(c, dst, to, int(n), was) }()
		defer fs.dropLastPages(c, dst.kept, to, recallWait)
		defer dst.kept.bypasses.end(fs.beginBypass(dst, to, most))
		if err := cmp.Or(fs.pins.BeforeRead(c, src.Inode(), from, from+most), fs.pins.BeforeChange(c, dst.Inode(), to, to+most)); err != nil {
			return err
		}
		if n, err = src.CloneRange(c, from, dst.File, to, most); errors.Is(err, rfs.ErrUnsupported) {
			n, err = src.CopyRange(c, from, dst.File, to, min(most, copyChunk))
		}
		if err != nil {
			dst.kept.leases.end() // as in Write
		}
		if n > 0 {
			return nil
		}
		return err
	})
	return uint32(n), st
}

// Flush is sent for each close(2). A handle with duplicated descriptors gets several.
func (fs *fileSystem) Flush(cancel <-chan struct{}, in *fuse.FlushIn) fuse.Status {
	return fs.withFile("flush", cancel, &in.InHeader, in.Fh, func(c *call, f *file) error {
		c.isFlush, c.owner = true, in.LockOwner
		_ = f.Unbind(c) // if the caller is gone, Flush fails for the same reason
		late := fs.pins.sync(c, f)
		// Closing any descriptor of a file releases the process's POSIX locks on it.
		if o := (lockOwner{node(in.NodeId), in.LockOwner}); fs.locks.end(o) {
			fs.records.endLocker(o)
			_ = fs.rings.fence(c)
			fs.unlock(c, o)
		}
		if f.flocked.Load() || fs.locks.heldThrough(f) {
			defer fs.closing.add(f)
		}
		err := cmp.Or(f.Flush(c), late)
		if f.oldAtime.Load() {
			fs.pages.drop(in.NodeId, -1, 0) // only the attributes
		}
		if c.Err() == nil {
			fs.callers.closed(in.Pid)
		}
		return err
	})
}

func (fs *fileSystem) Fsync(cancel <-chan struct{}, in *fuse.FsyncIn) fuse.Status {
	return fs.withFile("fsync", cancel, &in.InHeader, in.Fh, func(c *call, f *file) error {
		return cmp.Or(fs.pins.sync(c, f), f.Sync(c))
	})
}

// releaseFlock in ReleaseIn.ReleaseFlags says that the handle took a lock by flock(2) (FUSE_RELEASE_FLOCK_UNLOCK).
const releaseFlock = 1 << 1

// Release ends a handle. No program waits for it, so errors go to the log only.
func (fs *fileSystem) Release(_ <-chan struct{}, in *fuse.ReleaseIn) {
	c := fs.begin("release", nil, &in.InHeader)
	defer c.end()
	f, ok := fs.files.remove(in.Fh)
	if !ok {
		return
	}
	fs.records.released(f.Inode(), in.Fh)
	if c.uid = f.opener; f.closed != nil {
		f.closed()
	}
	_ = f.Unbind(c)                // fails only if the mount has been aborted
	c.status(fs.releasePins(c, f)) // for the log
	unlocked := fs.closing.release(f)
	for _, o := range fs.locks.endFile(f) {
		fs.unlock(c, o)
	}
	if in.ReleaseFlags&releaseFlock != 0 {
		fs.unlockAll(c, node(in.NodeId), attr.LockSpec{Owner: in.Fh, Flock: true})
	}
	unlocked()
	fs.trials.end(&f.trial)
	if !f.direct && f.access != unix.O_WRONLY && c.began.Sub(f.since) > 24*time.Hour {
		f.NoteRead() // the kernel may have served its reads all the time, and a purge would take it for unused
	}
	fs.kept.beginClose(f)
	c.status(f.Close(c)) // for the log
	if f.noFlush && f.oldAtime.Load() {
		fs.pages.drop(in.NodeId, -1, 0) // as Flush does
	}
	_, version := f.Versions()
	fs.kept.close(f.Inode(), f, version)
}
