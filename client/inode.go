package client

import (
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/client/internal/stripeio"
	"rfs/raftmeta/attr"
)

// alone is all of inode.io.
const alone = math.MaxInt64

// An inode is the state that all opens of a file in one FS share.
type inode struct {
	fs      *FS
	id      rfs.InodeID
	layout  rfs.Layout
	made    int64            // when the file was made, in ns
	stripes *stripeio.Object // its Owed is set with mu held

	// Both semaphores are held while their holder waits for targets or the service, so callers wait for them with a context.
	//
	// Writes hold io shared (1). Truncate and punch hold it alone, because their tags must not cross
	// those of writes. It is taken before reporting and mu.
	// reporting is held during a report of the size to the metadata service, so that the last
	// report has the last size. It is taken before mu.
	io        *semaphore.Weighted
	reporting *semaphore.Weighted
	cutOff    atomic.Int64  // from here on bytes may be left of unfinished truncations; stored with mu held
	cutCount  atomic.Uint64 // how often the client heard of an unfinished truncation; stored with mu held
	syncing   chan struct{} // capacity 1, full during a sync
	awaited   atomic.Bool   // another client waits for pages that a kernel here has

	account atomic.Uint64 // of a directory, whose quota counts the file; 0: none
	owner   atomic.Uint64 // its user, and its group in the lower half
	growing atomic.Int64  // bytes that changes under way add to the file

	rememberedFor uint64 // after its last close the inode is remembered for the questions before this one; guarded by fs.mu

	mu      sync.Mutex // guards all below; never held during a call to targets or the service
	buffers *cache.File

	opens, writers int
	changes        *sync.WaitGroup // those under way that asked for room in quotas with the size that this client knows
	owedSince      time.Time
	lease
	ranges  ranges
	access  accessTime
	appends appends
	filled  filled
	hidden  hidden

	size          int64
	place         attr.Place // as of newestChange
	mtime         int64      // ns; of the last write by this client
	edits         uint64     // changes of size and mtime
	reportedEdits uint64     // edits that are reported to the metadata service
	leasedEdits   uint64     // edits when the file was last cached read-write. Until they are reported, only this client knows the file's end
	newestChange  uint64     // Attr.Change of the newest attributes from the service that are in size
	reportedSize  int64      // in the newest attributes from the service
	// unreportedEnd is the end of the writes that are not reported to the metadata service, and reportingEnd
	// that of the writes in the report under way. (Size may be larger, and wrong by now: others truncate.)
	unreportedEnd, reportingEnd int64
	// writtenBytes counts the bytes that were written since the file is open here, reportedBytes those of them that
	// are reported. otherBytes is the most that the file has without the unreported ones.
	writtenBytes, reportedBytes, otherBytes int64
	// heard is the newest Attr.Change that came with unfinished truncations; all up to finished are finished.
	heard, finished uint64
	cuts            [8]int64 // the sizes of the truncations that the client heard of last, by cutCount

	// From zerosFrom on all bytes on the targets read as zeros; from emptyFrom on
	// no version was ever stored. Both are true only while no other client can write, so
	// they count with CacheReadWrite only.
	zerosFrom, emptyFrom int64

	foreign bool // other clients may have written bytes that no SYNC of this one has covered
}

func newInode(fs *FS, a *attr.Attr) *inode {
	ino := &inode{
		fs: fs, id: a.Inode, layout: a.Layout, made: a.Btime, stripes: fs.targets.Object(a.Inode, a.Layout), size: a.Size, place: a.Place, newestChange: a.Change, reportedSize: a.Size, zerosFrom: a.Size, emptyFrom: math.MaxInt64,
		lease: newLease(), changes: new(sync.WaitGroup),
		io: semaphore.NewWeighted(alone), reporting: semaphore.NewWeighted(1), syncing: make(chan struct{}, 1),
		appends: appends{turn: make(chan struct{}, 1)}, filled: filled{Filled: a.Filled},
	}
	ino.buffers = fs.cache.NewFile(ino.stripes, ino, &ino.mu)
	ino.cutOff.Store(nothingCutOff)
	ino.learnAccounts(a)
	return ino
}

// leaseHolds says whether the session is surely alive, so that the client may use its caches.
func (fs *FS) leaseHolds() bool { return time.Now().Before(fs.meta.LeaseUntil()) }

// openInodes returns the inodes that are open now.
func (fs *FS) openInodes() []*inode {
	fs.mu.Lock()
	defer fs.mu.Unlock()
	all := make([]*inode, 0, len(fs.inodes))
	for _, ino := range fs.inodes {
		all = append(all, ino)
	}
	return all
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
