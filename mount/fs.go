package mount

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"rfs"
	"rfs/client"
	"rfs/client/resume"
	"rfs/internal/base/expiry"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/internal/diskcache"
	"rfs/internal/observe/trace"
	"rfs/mount/internal/broadcast"
	"rfs/mount/internal/controlserver"
	"rfs/mount/internal/moves"
	"rfs/raftmeta/attr"
)

// A fileSystem answers the kernel. Its methods are called by the workers of the device, several at once.
type fileSystem struct {
	fuse.RawFileSystem // answers ENOSYS to unimplemented requests

	c       *resume.FS
	control *controlserver.Server
	swarms  *broadcast.Swarms // nil without a cache
	disk    *diskcache.Store  // may be nil
	hold    *hold             // the device's
	records *records          // may be nil
	granted client.KernelTimes
	threads *expiry.Threads // those that have got timeouts from granted
	opts    Options
	log     *slog.Logger
	logs    limitedLog

	base       context.Context // parent context of all calls; cancelled by cutOff
	cutOff     context.CancelFunc
	calls      *pause.Wide // context of calls that a program waits for; ends with the mount
	endCalls   context.CancelFunc
	trace      atomic.Uint64 // last trace id; the high bits are random, to differ between clients
	slow       *trace.Client
	relieve    func()                             // device.relieve
	answerLent func(unique uint64, a *lentAnswer) // device.answerLent
	fullRead   int                                // size of the largest request, in bytes

	recent  recent
	files   handles[*file]
	dirs    handles[*dir]
	locks   lockOwners
	closing closingFiles
	pages   pages
	pins    pins
	kept    keptPages
	trials  pageTrials
	sizes   sizes
	noACL   withoutACL
	rings   rings

	// privileged counts the calls through this mount that could give a file set-ID bits or capabilities. While it
	// stays the same, a handle that found none need not look again before each write. Bits that another client sets
	// meanwhile go unnoticed.
	privileged atomic.Uint64

	usage   Usage
	users   threadUsers
	job     uint32 // the session's, as in fair.Key
	spaces  spaces
	writers writers
	moves   moves.Table
	readers threadProcesses
	callers callers
	limited limitedCalls
	debtors debtors
	retries retries
	nodes   dirNodes
	// removed maps node ids to the last *fuse.Attr of inodes that this mount has removed, until the kernel forgets
	// them.
	removed sync.Map
}

func newFileSystem(ctx context.Context, cfg Config) *fileSystem {
	fs := &fileSystem{
		RawFileSystem: fuse.NewDefaultRawFileSystem(),
		hold:          new(hold), granted: keepNothing{}, relieve: func() {}, opts: cfg.Options, log: cfg.Log, slow: trace.NewClient(),
		logs:    limitedLog{to: cfg.Log, last: map[string]time.Time{}, skipped: map[string]int{}},
		locks:   lockOwners{files: map[lockOwner]map[*file]struct{}{}, ending: map[lockOwner]chan struct{}{}},
		closing: closingFiles{files: map[rfs.InodeID][]*closingFile{}},
		pages:   pages{was: map[page][]byte{}, reads: map[rfs.InodeID]int{}, whole: map[rfs.InodeID]int{}, moved: map[rfs.InodeID]time.Time{}},
		kept:    keptPages{files: map[rfs.InodeID]*keptFile{}},
		retries: retries{isBlocked: isBlocked},
		nodes:   dirNodes{of: map[rfs.InodeID]*knownDir{}},
	}
	fs.pages.noteDrop = fs.sizes.noteDrop
	if fs.threads = expiry.New(coarseClock()); cfg.Alone && cfg.FS.KernelTimes() != nil {
		fs.granted, ctx = cfg.FS.KernelTimes(), expiry.With(ctx, fs.threads)
	}
	fs.base, fs.cutOff = context.WithCancel(ctx)
	ctx, fs.endCalls = context.WithCancel(fs.base)
	fs.calls = pause.Widen(ctx)
	fs.trace.Store(rand.Uint64() &^ 0xffffffff)
	// Handle numbers also identify lock owners, so they must differ between two mounts of one client. They also differ
	// from those of a predecessor.
	fs.files.last = rand.Uint64() &^ 0xffffffff
	fs.dirs.last = fs.files.last
	return fs
}

// closeTime limits the time spent flushing the files that are still open when the mount ends.
const closeTime = 10 * time.Second

// close releases the mount's resources. It closes the remaining files, because the kernel sends no RELEASE after an
// aborted connection.
func (fs *fileSystem) close() {
	fs.cutOff()
	fs.threads.End()
	fs.rings.close()
	fs.limited.close()
	fs.pins.Close()
	if fs.swarms != nil {
		fs.swarms.Close()
	}
	ctx, done := context.WithTimeout(context.Background(), closeTime)
	defer done()
	const atOnce = 128 // programs wait for this if a successor has the mount
	_ = parallel.Each(fs.files.removeAll(), atOnce, func(f *file) error {
		if err := f.Close(ctx); err != nil {
			fs.log.Warn("a file that was open when the mount ended could not be closed; what was not synced may be lost",
				"inode", f.Inode().String(), "err", err)
		}
		return nil
	})
	fs.c.Stop()
	if fs.disk != nil {
		fs.disk.Close()
	}
}

func (fs *fileSystem) String() string { return "rfs" }

// node returns the inode of a node id. They are the same number, except for some directories that other clients have
// moved (dirnodes.go).
func node(id uint64) rfs.InodeID {
	if attr.IsSnapshot(rfs.InodeID(id)) { // the upper bits are the snapshot's tag
		return rfs.InodeID(id)
	}
	return rfs.InodeID(id & (1<<inodeBits - 1))
}
