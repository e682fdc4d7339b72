package mount

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs/client"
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
//
// If the mount cannot reach the inode, as after a lazy unmount, it falls back on the method in shrinks.go.

// The pause between attempts to lower the size doubles up to 0.1 s. The attempts end after about 10 s, which allows
// for a local truncation that waits for slow targets.
const firstLowerWait, lowerTries = 200 * time.Microsecond, 108

// A kernelSize queries and lowers the size that the kernel has cached for a file.
type kernelSize struct {
	fs    *fileSystem
	f     *file
	own   *ownFile
	stats sync.WaitGroup // the calls that lower the size
}

// fetchPages reads bytes for the page cache, and lowers the kernel's file size if the file has shrunk. The result
// longer says that this failed, so the kernel's size may still be too large.
func (fs *fileSystem) fetchPages(ctx context.Context, f *file, buf []byte, off int64) (n int, given *client.Pages, longer bool, err error) {
	var k *kernelSize
	defer func() { k.close() }()
	for try := 0; ; try++ {
		n, given, err = f.ReadLockedPages(ctx, buf, off, func(dropped <-chan struct{}) {
			fs.pages.upgrades.awaitDrop(ctx, f.Inode(), off, len(buf), dropped)
		})
		shrink := f.LastShrink()
		valid := min(int64(n), max(f.Size()-off, 0)) // writes in flight may have put bytes beyond the end
		tells := f.tellsOfShrink(int(valid), len(buf))
		if err != nil && !errors.Is(err, io.EOF) || !tells && (int(valid) == len(buf) || !f.doubtsSize.Load()) {
			return n, given, false, err
		}
		if k == nil {
			k = fs.openKernelSize(ctx, f)
		}
		switch {
		case k == nil || try == lowerTries:
			return n, given, tells, err
		case k.lowerTo(ctx, off+valid, firstLowerWait<<min(try, 9)):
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
func (fs *fileSystem) openKernelSize(ctx context.Context, f *file) *kernelSize {
	o := fs.pins.own
	if o.dev.caps&fuse.CAP_HANDLE_KILLPRIV_V2 == 0 { // before Linux 5.11, ownRequests.void may have no effect
		return nil
	}
	k := &kernelSize{fs: fs, f: f, own: &ownFile{ino: f.Inode(), size: f.Size(), flags: unix.O_PATH, opened: make(chan struct{})}}
	fs.relieve()
	go o.open(k.own)
	if pause.Until(ctx, maxShrinkTime, k.own.opened); !isClosed(k.own.opened) || k.own.err != nil {
		k.close()
		return nil
	}
	return k
}

func (k *kernelSize) close() {
	if k != nil {
		go func() { k.stats.Wait(); k.own.close() }()
	}
}

// lowerTo makes one attempt to lower the kernel's size, waits, and reports whether the size is now at most end.
func (k *kernelSize) lowerTo(ctx context.Context, end int64, wait time.Duration) bool {
	if k.isAtMost(end) {
		return true
	}
	k.stats.Go(func() {
		defer k.fs.pins.own.enter(&ownFile{ino: k.own.ino, lowers: k})()
		_, _ = k.stat(unix.AT_STATX_FORCE_SYNC) // isAtMost tells whether it has worked
	})
	return pause.For(ctx, wait) && k.isAtMost(end)
}

func (k *kernelSize) isAtMost(end int64) bool {
	st, err := k.stat(unix.AT_STATX_DONT_SYNC)
	return err == nil && int64(st.Size) <= end
}

func (k *kernelSize) stat(how int) (st unix.Statx_t, err error) {
	raw, err := k.own.file.SyscallConn()
	if err != nil {
		return st, err
	}
	closed := raw.Control(func(fd uintptr) { err = unix.Statx(int(fd), "", unix.AT_EMPTY_PATH|how, unix.STATX_BASIC_STATS, &st) })
	return st, errors.Join(closed, err)
}

// answer answers the GETATTR of lowerTo with the kernel's own attributes and the client's size. It asks no server,
// since the kernel would ignore a slow answer on a busy file.
func (k *kernelSize) answer(pid uint32, out *fuse.AttrOut) fuse.Status {
	st, err := k.stat(unix.AT_STATX_DONT_SYNC)
	size := k.f.Size()
	if err != nil || int64(st.Size) <= size {
		return fuse.EAGAIN
	}
	out.Attr = fuse.Attr{
		Ino: st.Ino, Size: uint64(size), Blocks: st.Blocks, Blksize: st.Blksize,
		Mode: uint32(st.Mode), Nlink: st.Nlink, Owner: fuse.Owner{Uid: st.Uid, Gid: st.Gid},
		Atime: uint64(st.Atime.Sec), Mtime: uint64(st.Mtime.Sec), Ctime: uint64(st.Ctime.Sec),
		Atimensec: st.Atime.Nsec, Mtimensec: st.Mtime.Nsec, Ctimensec: st.Ctime.Nsec,
	}
	k.fs.sizes.tell(&attr.Attr{Inode: k.own.ino, Mode: out.Mode, UID: st.Uid, GID: st.Gid, Size: size}, pid)
	return fuse.OK
}
