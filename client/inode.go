package client

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripebuf"
	"rfs/internal/grant"
	"rfs/raftmeta/attr"
)

// alone is all of inode.io.
const alone = math.MaxInt64

// An inode is the state that all opens of a file in one FS share. Each of its parts has one job.
type inode struct {
	fs     *FS
	id     rfs.InodeID
	layout rfs.Layout
	made   int64 // when the file was made, in ns

	// Both semaphores are held while their holder waits for targets or the service, so callers wait for them with a context.
	//
	// Writes hold io shared (1). Truncate and punch hold it alone, because their tags must not cross
	// those of writes. It is taken before reporting and mu.
	// reporting is held during a report of the size to the metadata service, so that the last
	// report has the last size. It is taken before mu.
	io        *semaphore.Weighted
	reporting *semaphore.Weighted

	awaited       atomic.Bool                   // another client waits for pages that a kernel here has
	dropped       atomic.Pointer[chan struct{}] // is closed when that kernel has dropped its pages for the last recall
	rememberedFor uint64                        // after its last close the inode is remembered for the questions before this one; guarded by fs.mu

	mu sync.Mutex // guards all below, but for atomics and semaphores; never held during a call to targets or the service

	opens, writers int
	readers        []*File   // handles that may still be upgraded to writers
	packSince      time.Time // since when the file waits for a pack

	lease   grant.Holder             // of the whole file, and of ranges
	ranges  stripebuf.Extents[int64] // the bytes of which the client has range leases
	watched bool                     // the file is in sharedFiles

	buffers *cache.File // dirty and refused bytes, and the file's own object, whose Owed is set with mu held
	shares  shares      // the bytes in sealed objects
	blank   blank       // the part in which a write may fill a stripe with zeros
	size    sizes       // size, mtime and place
	access  accessTime  // atime
	quota   quota       // the accounts that count the file
	cuts    cuts        // unfinished truncations
	appends appends     // the turns of appends
	reopens reopens     // opens that handles share
	guests  guests      // readers without opens of their own
	syncs   syncs       // fsync
	filled  filled      // the bytes that the targets must have
	hidden  hidden      // writes that close has to sync
	disk    onDisk      // its version in the cache on the node's disk
}

func newInode(fs *FS, a *attr.Attr) *inode {
	ino := &inode{
		fs: fs, id: a.Inode, layout: a.Layout, made: a.Btime,
		io: semaphore.NewWeighted(alone), reporting: semaphore.NewWeighted(1),
		lease:   grant.NewHolder(),
		blank:   blank{zerosFrom: a.Size, emptyFrom: math.MaxInt64},
		size:    sizes{now: a.Size, reported: a.Size, place: a.Place, change: a.Change},
		quota:   quota{changes: new(sync.WaitGroup)},
		appends: appends{turn: semaphore.NewWeighted(1), yield: grant.NewPause(grant.ForEnd)},
		syncs:   syncs{turn: semaphore.NewWeighted(1)},
		filled:  filled{Filled: a.Filled},
	}
	ino.buffers = fs.cache.NewFile(fs.targets.Object(a.Inode, a.Layout).For(a.Account), ino, &ino.mu)
	ino.adoptShared(a.Shared)
	ino.cuts.from.Store(noCut)
	ino.quota.learn(a)
	return ino
}

// leaseHolds says whether the session is surely alive, so that the client may use its caches.
func (fs *FS) leaseHolds() bool { return time.Now().Before(fs.meta.LeaseUntil()) }

// openInodes returns the inodes that are open now.
func (fs *FS) openInodes() []*inode {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return slices.AppendSeq(make([]*inode, 0, len(fs.inodes)), maps.Values(fs.inodes))
}

func (fs *FS) lookupOpen(id rfs.InodeID) *inode {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	return fs.inodes[id]
}

// dropAll makes every open file fail with err.
func (fs *FS) dropAll(err error) {
	for _, ino := range fs.openInodes() {
		ino.mu.Lock()
		ino.buffers.Fail(err)
		ino.buffers.Discard()
		ino.mu.Unlock()
	}
}

// fits returns an error if n bytes at off reach past the largest size of a file.
func (ino *inode) fits(off int64, n int) error {
	limit := int64(attr.MaxFileSize)
	if size := ino.layout.StripeSize(); size < limit>>32 {
		limit = size << 32
	}
	if off > limit-int64(n) {
		return fmt.Errorf("write %d bytes at %d of %v, whose limit is %d: %w", n, off, ino.id, limit, rfs.ErrFileTooBig)
	}
	return nil
}
