package mount

import (
	"context"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/host"
	"rfs/mount/internal/pinned"
)

// pins is the mount's watch over mapped pages that may be the buffer of a call. Package pinned explains it.
type pins struct {
	pinned.Watch
	dev    *device
	own    *ownFiles
	probed atomic.Bool
	spares int // pinned.Config.Spares
}

// watchedBytes bounds the watched pages. The kernel cannot reclaim them, and they count for the memory limit of their job.
// So a small job gets only 1/jobParts of that limit, or it would be killed for writing a large mapping.
const watchedBytes, jobParts = 64 << 20, 16

// learnShare finds out, once for a handle, how much of its file may be watched. The pages count for the job of the thread
// that reads them; a WRITE names none. That thread's page fault does not wait for the kernel's locks of cgroups.
func (f *file) learnShare(tid uint32) {
	if f.mapped.Swap(true) || !host.OwnProc() {
		return
	}
	go func() {
		if share := host.MemoryLimitOf(int(tid)) / jobParts; share < watchedBytes {
			f.kept.share.Store(int32(max(share, pinned.ShelfSize)))
		}
	}()
}

func (p *pins) start(fs *fileSystem, dev *device) {
	shelves := watchedBytes / pinned.ShelfSize
	if writesCopies() && fs.opts.Cache != CachePage { // there a write(2) makes pages without a READ
		p.spares = shelves
	}
	if os.Geteuid() != 0 { // all pipes of a user may have 64 MiB together
		shelves, p.spares = shelves/2, p.spares/4
	}
	var once sync.Once
	p.dev, p.own.dev = dev, dev
	p.Start(fs.base, pinned.Config{
		Retrieve: p.own.retrieve, Drop: fs.pages.dropAll, Wrote: fs.pages.wrote, Shelves: shelves, Spares: p.spares,
		LargeFolios: largeFolios,
		Warn: func(err error) {
			once.Do(func() { fs.log.Warn("bytes that a direct read puts into a shared mapping may be lost", "err", err) })
		},
	})
	if !writesCopies() {
		p.probed.Store(true)
		p.Trust()
		return
	}
	c := &copies{drain: fs.drainWrites, fill: fs.fill, crowd: (fs.opts.MaxBackground + 1) / 2, writes: map[uint64]copiedWrite{}}
	dev.retriever.copies, fs.pages.copies, fs.pages.keepSpares = c, c, p.keepSpares
}

// drainWrites is copies.drain. The answer to a retrieval queues up behind all earlier requests.
func (fs *fileSystem) drainWrites(ino rfs.InodeID) bool {
	if !fs.kept.mayBeDirty(ino) {
		return false
	}
	_, err := fs.pins.dev.retrieve(ino, 0, 0, nil)
	return err == nil
}

// Close releases all pages and descriptors. No request may be under way.
func (p *pins) Close() {
	p.Watch.Close()
	p.own.close()
}

// kernelFrom reports whether Linux has at least this version.
func kernelFrom(major, minor int) bool {
	var u unix.Utsname
	_ = unix.Uname(&u) // it fails only for a bad pointer
	is := make([]int, 2)
	_, _ = fmt.Sscanf(unix.ByteSliceToString(u.Release[:]), "%d.%d", &is[0], &is[1]) // else it counts as old
	return slices.Compare(is, []int{major, minor}) >= 0
}

// beforeFill is Watch.BeforeFill. The first read-ahead also shows whether the kernel retrieves pages that it has yet to
// fill: updates of old kernels have ended that.
func (p *pins) beforeFill(ctx context.Context, ino rfs.InodeID, off int64, n int) error {
	if n > unix.Getpagesize() && p.probed.CompareAndSwap(false, true) {
		if got, err := p.dev.retrieve(ino, off, 1, nil); got == 0 && err == nil {
			p.Trust()
		}
	}
	return p.BeforeFill(ctx, ino, off, n)
}

// beforeStores is called while a READ for a mapping that can store has its pages locked. A kernel that retrieves unfilled
// pages gives the spares now, since later it might give those of the next READ.
func (p *pins) beforeStores(ctx context.Context, f *file, off int64, n int) {
	if p.spares == 0 {
		return
	}
	if p.own.use(ctx, f, recallWait/2); p.mayGetUnfilled() {
		p.KeepSpares(f.Inode(), off, n, int(f.kept.share.Load()), p.own.retrieve)
	}
}

func (p *pins) mayGetUnfilled() bool { return p.dev.retriever.fits && !p.Trusted() }

// keepSpares is Watch.KeepSpares for pages that have been filled. It reports whether nothing is left to do.
func (p *pins) keepSpares(f *file, off int64, n int) bool {
	return p.spares == 0 || p.mayGetUnfilled() || p.KeepSpares(f.Inode(), off, n, int(f.kept.share.Load()), p.own.retrieve)
}

// fill is copies.fill. From the answer on a program can pin the pages, and others can copy and drop them. So the answer
// waits until the retrieval can follow at once.
func (fs *fileSystem) fill(in fuse.ReadIn, answer func()) {
	p, off, n := &fs.pins, int64(in.Offset), int(in.Size)
	f, ok := fs.files.get(in.Fh)
	if !ok || p.spares == 0 || p.mayGetUnfilled() {
		answer()
		return
	}
	answer = sync.OnceFunc(answer)
	fs.relieve()
	kept := p.KeepSpares(f.Inode(), off, n, int(f.kept.share.Load()), func(ino rfs.InodeID, off int64, n int, to *pinned.Pipe) (int, error) {
		answer()
		return p.own.retrieveCached(ino, off, n, to)
	})
	answer()
	// A single page counts as filled only when the thread that wants it has run again.
	for wait := 50 * time.Microsecond; !kept && n <= unix.Getpagesize() && wait < recallLull && pause.For(fs.base, wait); wait *= 3 {
		kept = p.keepSpares(f, off, n)
	}
}

// sync is Watch.Sync for an fsync or a close.
func (p *pins) sync(ctx context.Context, f *file) error {
	if err := p.Sync(ctx, f.Inode(), 0); err != nil || f.access == unix.O_RDONLY {
		return err
	}
	return p.Lost(f.Inode())
}

// writeMapped carries out a WRITE of pages that were changed through a mapping.
func (fs *fileSystem) writeMapped(ctx context.Context, f *file, data []byte, off int64) (n int, err error) {
	fs.sizes.noteMapped(f.Inode()) // the kernel may have read the pages through another handle
	fs.pins.own.use(ctx, f, recallStall)
	err = fs.pins.Write(f, data, off, int(f.kept.share.Load()), f.Shared() || fs.pages.hasReads(f.Inode()), func() error {
		n, err = fs.pages.write(ctx, f, data, off)
		return err
	})
	return n, err
}

// releasePins is Watch.Release, for a handle that has left fs.files.
func (fs *fileSystem) releasePins(ctx context.Context, f *file) error {
	if f.access == unix.O_RDWR {
		fs.pins.own.release(f)
	}
	return fs.pins.Release(ctx, f, func() pinned.Handle {
		if g, ok := fs.files.find(func(g *file) bool { return g.access == unix.O_RDWR && g.kept == f.kept }); ok {
			return g
		}
		return nil
	})
}

// largeFolios is pinned.Config.LargeFolios. FUSE is known to have none before this kernel.
var largeFolios = kernelFrom(7, 4)
