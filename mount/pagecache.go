package mount

import (
	"sync/atomic"

	"golang.org/x/sys/unix"

	"rfs/internal/host"
)

// The kernel's page cache serves short or repeated reads without a request, and holds mapped pages. A long sequential
// read gains nothing from it, but pays for page allocation, a second copy, and eight requests per MiB. The mount must
// choose at open, before it has seen a read. With cache=auto, an O_RDONLY handle uses the page cache unless the node
// will probably read these bytes only once. The mount assumes that while one process reads a file for the first
// time, unless the file gets a trial (trials.go), or if half the memory cannot hold it. A mapping or a run of short
// reads proves it wrong (readHabit). With cache=none, only small files and programs use the page cache.
//
// A writable handle is direct, because the kernel does not report the first store into a mapped page that is already
// cached. A file whose writer has died is also read directly, because its data may end before its recorded size.
//
// Before Linux 6.6 the kernel refuses shared mappings of a direct handle. There the handles that can read use the page
// cache, and so do their writes (buffered.go). O_DIRECT keeps a handle direct.
//
// With cache=auto the kernel does not ask for a file's attributes before each read (FUSE_AUTO_INVAL_DATA), so the
// mount alone keeps the pages coherent: at an open (kept.go), when others write (pages.go), append (tails.go) or
// truncate (kernelsize.go), and when the session's lease runs out (lapse.go). The kernel still drops all pages when it
// applies a new size. It must, since it also clears the rest of that page, which a later READ may have filled.

// smallFile is the most that the kernel reads into its page cache with one request.
const smallFile = 128 << 10

// mustCache reports whether the kernel or the options leave no choice for a new handle. A handle that appends is always
// direct: the kernel cannot know where its bytes land, and would cut them into several requests at the end of a page.
func (fs *fileSystem) mustCache(flags uint32) bool {
	mappable := flags&unix.O_ACCMODE == unix.O_RDONLY || flags&(unix.O_ACCMODE|unix.O_APPEND) == unix.O_RDWR
	return fs.pages.buffered.on && mappable && (flags&unix.O_DIRECT == 0 || fs.opts.Cache == CachePage)
}

// isCoherent reports whether a file's pages must follow the writes of other clients. With cache=page they need not,
// unless a mapping may write them back.
func (fs *fileSystem) isCoherent(f *file) bool {
	return fs.opts.Cache != CachePage || f.kept.mappable.Load() > 0
}

// usesPageCache reports whether a new handle would gain from the page cache, by the rules above.
func (fs *fileSystem) usesPageCache(c *call, f *file, flags uint32) bool {
	if flags&(unix.O_ACCMODE|unix.O_DIRECT|unix.O_APPEND) != unix.O_RDONLY || f.Torn() {
		return false
	}
	size, habit := f.Size(), &f.kept.habit
	switch {
	case f.Shared() && (size <= smallFile || !fs.hasPageLeases()): // few of its pages would stay
		return false
	case size <= smallFile || f.Program():
		return true
	case fs.opts.Cache != CacheAuto:
		return false
	case f.kept.mappable.Load() > 0: // a READ of pages would turn these handles into writers (upgrades.go)
		return false
	case f.kept.users.several.Load() && fs.limited.hasBandwidth(c): // a READ of pages would not wait (debts.go)
		return false
	case habit.wantsPages.Load() || f.kept.cached.Load() > 0:
		return true
	case size <= trialBytes && (habit.read.Load() > 0 || fs.trials.begin(&f.trial, size)):
		return true
	case size > host.Memory()/2:
		return false
	}
	return habit.read.Load() >= size || habit.isSecond(fs.readers.of(c.pid, c.began).id)
}

// A readHabit records how a file has been read so far. It lasts until the kernel forgets the inode.
type readHabit struct {
	wantsPages atomic.Bool   // the file was mapped, or read in short steps
	read       atomic.Int64  // bytes that have been read of its current contents
	first      atomic.Uint32 // the first process that got a direct handle for reading them
	end        atomic.Int64  // end offset of the last short direct read
	steps      atomic.Int32  // number of consecutive short direct reads that were nearly sequential
}

// noteChange notes that the file has other contents now.
func (h *readHabit) noteChange() {
	h.read.Store(0)
	h.first.Store(0)
}

// isSecond notes a process that opens the file, and reports whether another has done so before.
func (h *readHabit) isSecond(process uint32) bool {
	return !h.first.CompareAndSwap(0, process) && h.first.Load() != process
}

// After shortSteps consecutive reads of at most shortRead bytes, later opens of the file use the page cache.
const shortRead, shortSteps = 32 << 10, 16

// noteDirect notes a direct read of n bytes at off.
func (h *readHabit) noteDirect(off int64, n int) {
	h.read.Add(int64(n))
	if n > shortRead || h.wantsPages.Load() {
		return
	}
	if gap := off - h.end.Swap(off+int64(n)); gap < 0 || gap > shortRead {
		h.steps.Store(0)
	} else if h.steps.Add(1) >= shortSteps {
		h.wantsPages.Store(true)
	}
}

// notePages notes a READ for the page cache. Only a mapping or sendfile(2) sends one through a direct handle.
func (h *readHabit) notePages(n int, direct bool) {
	if h.read.Add(int64(n)); direct {
		setOnce(&h.wantsPages)
	}
}

// setOnce sets a flag, but skips the store if it is already set, to avoid contention for its cache line.
func setOnce(b *atomic.Bool) {
	if !b.Load() {
		b.Store(true)
	}
}
