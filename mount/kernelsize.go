package mount

import (
	"context"
	"errors"
	"io"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
)

// After a truncation the kernel's idea of a file's size may be too large. It pads a short READ with zeros, which
// programs then read up to the old size. A short reply should lower the size, but the kernel ignores it during a local
// truncation, or if another reply or an invalidation came in between. FUSE has no notification that lowers a size.
//
// So the mount holds such an answer back until it has seen that the kernel's size is right. It reaches the inode
// through its own mount point (ownfiles.go):
//
//	statx with AT_STATX_DONT_SYNC    gives the kernel's size, without a request
//	statx with AT_STATX_FORCE_SYNC   sends a GETATTR, whose answer lowers it. The call then waits for the READ's pages
//	fchownat that changes nothing    does the same beside buffered writes (lockedsize.go)
//
// If the mount cannot reach the inode, as after a lazy unmount, it falls back on the method in shrinks.go. So it does
// if a buffered write may be waiting for the READ's pages.

// The pause between attempts to lower the size doubles up to 0.1 s. The attempts end after about 10 s, which allows
// for a local truncation that waits for slow targets.
const firstLowerWait, lowerTries = 200 * time.Microsecond, 108

func lowerWait(try int) time.Duration { return firstLowerWait << min(try, 9) }

// lockedTries ends the attempts after 50 ms, if they need the inode's lock and no local truncation has it.
const lockedTries = 8

// crowdTries ends them after crowdTime.
const crowdTries = 18

// A kernelSize queries and corrects the size and the permissions that the kernel has cached for a file.
type kernelSize struct {
	fs      *fileSystem
	f       *file // nil if the size is left alone
	own     *ownFile
	access  func() [3]uint32 // the permissions that the kernel is to get; nil: it keeps its own
	calls   sync.WaitGroup   // the background calls, which need own to be open
	setting <-chan struct{}  // see setLocked
	closed  atomic.Bool      // f may be closed, and its size out of date
}

// fetchPages reads bytes for the page cache, and lowers the kernel's file size if the file has shrunk. The result
// longer says that this failed, so the kernel's size may still be too large.
func (fs *fileSystem) fetchPages(ctx context.Context, f *file, buf []byte, off int64, lease bool) (n int, given *client.Pages, longer bool, err error) {
	read := (*resume.File).ReadLockedPages
	if lease {
		read = (*resume.File).LeasePages
	}
	var k *kernelSize
	defer func() { k.close() }()
	for try := 0; ; try++ {
		n, given, err = read(f.File, ctx, buf, off, func(dropped <-chan struct{}) {
			fs.pages.upgrades.awaitDrop(ctx, f.Inode(), off, len(buf), dropped)
		})
		shrink := f.LastShrink()
		valid := min(int64(n), max(f.Size()-off, 0)) // writes in flight may have put bytes beyond the end
		tells := f.tellsOfShrink(int(valid), len(buf))
		if err != nil && !errors.Is(err, io.EOF) || !tells && (int(valid) == len(buf) || !f.doubtsSize.Load()) {
			return n, given, false, err
		}
		if k == nil {
			k = fs.openKernelSize(ctx, f, f.Inode(), f.Size())
		}
		switch {
		case k == nil || try == lowerTries || try >= lockedTries && k.mayBlockWrite():
			return n, given, tells, err
		case k.lowerTo(ctx, off+valid, lowerWait(try)):
			if valid > 0 {
				f.noteTold(shrink, off+valid)
			}
			return n, given, false, err
		case given != nil: // the file may have grown again
			given.Dropped()
		}
	}
}

// openKernelSize returns nil if the mount cannot reach the file.
func (fs *fileSystem) openKernelSize(ctx context.Context, f *file, ino rfs.InodeID, size int64) *kernelSize {
	o := fs.pins.own
	if o.dev.caps&fuse.CAP_HANDLE_KILLPRIV_V2 == 0 { // before Linux 5.11, ownRequests.void may have no effect
		return nil
	}
	k := &kernelSize{fs: fs, f: f, own: &ownFile{ino: ino, size: size, flags: unix.O_PATH, opened: make(chan struct{})}}
	fs.relieve()
	go o.open(k.own)
	if pause.Until(ctx, maxShrinkTime, k.own.opened); !pause.IsOver(k.own.opened) || k.own.err != nil {
		k.close()
		return nil
	}
	return k
}

func (k *kernelSize) close() {
	if k != nil {
		k.closed.Store(true)
		go func() { k.calls.Wait(); k.own.close() }()
	}
}

// lowerTo makes one attempt to lower the kernel's size, waits, and reports whether the size is now at most end.
func (k *kernelSize) lowerTo(ctx context.Context, end int64, wait time.Duration) bool {
	if k.isAtMost(end) {
		return true
	}
	if k.fs.buffering(k.own.ino) != nil {
		k.setLocked()
	} else {
		k.getUnlocked(true)
	}
	return pause.For(ctx, wait) && k.isAtMost(end)
}

// raiseTo raises a smaller size to end, and reports whether so many tries were enough. It uses no reply: the kernel
// would clear the rest of the last page some time later, when a READ may have filled it and the size may have grown.
//
// A local truncation has to give the kernel its size itself, since only then the kernel drops the gap's page (gaps.go).
func (k *kernelSize) raiseTo(ctx context.Context, end int64, tries int) bool {
	isLow := func() bool { return k.isAtMost(min(end, k.f.Size()) - 1) }
	isCutting := func() bool { return k.isAtMost(k.fs.sizes.lastCut(k.own.ino) - 1) }
	size := func() int64 {
		if isCutting() {
			return 0
		}
		return k.f.Size()
	}
	var stored chan struct{}
	for try := 0; isLow(); try++ {
		switch {
		case try == tries || ctx.Err() != nil:
			return false
		case pause.IsOver(stored): // a truncation has kept it from storing
			stored = nil
		case stored == nil && !isCutting():
			to, done := min(end, k.f.Size()), make(chan struct{})
			k.fs.sizes.noteEnd(k.own.ino, to)
			k.calls.Go(func() { // this raises the size at once, and then waits for the last page
				defer close(done)
				k.fs.storeSize(k.own.ino, to, size)
			})
			stored = done
		}
		pause.Until(ctx, lowerWait(try), stored)
	}
	return true
}

// mayBlockWrite reports whether a SETATTR is waiting for the inode's lock, whose holder may in turn wait for the READ.
func (k *kernelSize) mayBlockWrite() bool {
	return k.setting != nil && !k.isCurrent(true) && k.fs.sizes.entry(k.own.ino).truncations.Load() == 0
}

// getUnlocked has the kernel send a GETATTR. Its reply has a new size only if lowers is set.
func (k *kernelSize) getUnlocked(lowers bool) <-chan struct{} {
	answer := func(pid uint32, out *fuse.AttrOut) fuse.Status { return k.answer(pid, out, lowers) }
	return k.start(answer, func(fd int) error {
		return unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, new(unix.Statx_t))
	})
}

// start makes a system call in the background, whose request goes to answer. It closes the channel afterwards.
func (k *kernelSize) start(answer attrAnswer, call func(fd int) error) <-chan struct{} {
	done := make(chan struct{})
	k.calls.Go(func() {
		defer close(done)
		defer k.fs.pins.own.enter(&ownFile{ino: k.own.ino, answer: answer})()
		_ = k.own.control(call) // the kernel's attributes tell whether it has worked
	})
	return done
}

func (k *kernelSize) isAtMost(end int64) bool {
	st, err := k.stat()
	return err == nil && int64(st.Size) <= end
}

func (k *kernelSize) isCurrent(withSize bool) bool {
	_, differs := k.wanted(withSize)
	return !differs
}

// stat returns the attributes that the kernel has.
func (k *kernelSize) stat() (st unix.Statx_t, err error) {
	err = k.own.control(func(fd int) error {
		return unix.Statx(fd, "", unix.AT_EMPTY_PATH|unix.AT_STATX_DONT_SYNC, unix.STATX_BASIC_STATS, &st)
	})
	return st, err
}

// wanted returns the kernel's own attributes with k.access, and optionally with the client's size if that is lower.
// It asks no server, since the kernel would ignore a slow answer on a busy file.
func (k *kernelSize) wanted(withSize bool) (a fuse.Attr, differs bool) {
	st, err := k.stat()
	size, access := st.Size, accessIn(&st)
	if k.access != nil {
		access = k.access()
	}
	if withSize {
		size = min(size, uint64(k.f.Size()))
	}
	return fuse.Attr{
		Ino: st.Ino, Size: size, Blocks: st.Blocks, Blksize: st.Blksize,
		Mode: access[0], Nlink: st.Nlink, Owner: fuse.Owner{Uid: access[1], Gid: access[2]},
		Atime: uint64(st.Atime.Sec), Mtime: uint64(st.Mtime.Sec), Ctime: uint64(st.Ctime.Sec),
		Atimensec: st.Atime.Nsec, Mtimensec: st.Mtime.Nsec, Ctimensec: st.Ctime.Nsec,
	}, err == nil && (size != st.Size || access != accessIn(&st))
}

func accessIn(st *unix.Statx_t) [3]uint32 { return [...]uint32{uint32(st.Mode), st.Uid, st.Gid} }

// answer answers the request of a call that start has made.
func (k *kernelSize) answer(pid uint32, out *fuse.AttrOut, withSize bool) fuse.Status {
	a, differs := k.wanted(withSize)
	if !differs || k.closed.Load() || withSize && k.f.closing.Load() {
		return fuse.EAGAIN
	}
	out.Attr = a
	k.fs.pins.Clears(k.own.ino, int64(a.Size), math.MaxInt64)
	k.fs.sizes.tell(&attr.Attr{Inode: k.own.ino, Mode: a.Mode, UID: a.Uid, GID: a.Gid, Size: int64(a.Size)}, pid)
	return fuse.OK
}
