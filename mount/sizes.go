package mount

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
)

// lseek(2) with SEEK_END, and a cached read beyond the end of the file, send a GETATTR and then use the size in the
// kernel's inode. The kernel ignores the reply if it has applied another one for that inode meanwhile, even an older
// one. So a concurrent stat could hide what another client has appended. When that may have happened, the mount also
// begins to store the file's last byte into the page cache, which always raises the size.

// sizes records, by inode number, the file size that was last reported to the kernel.
type sizes struct {
	store func(ino uint64, off int64) // device.store
	files [1 << sizeBits]toldSize
}

// sizeBits gives the table 4 096 entries. Each holds the two files that have used it last, so that two busy files do
// not evict each other. An evicted file is not protected until its size changes again.
const sizeBits = 12

type toldSize struct {
	mu sync.Mutex
	toldFile
	other toldFile

	storing     sync.RWMutex // held shared by storeLast, and exclusively to keep it away
	holds       atomic.Int32 // see heldsize.go
	truncations atomic.Int32 // truncations on this node that are under way
}

type toldFile struct {
	ino        rfs.InodeID
	size       int64
	told       time.Time // when the last reply was made
	least      int64     // the lowest size in the replies since the last pause of crowdTime
	extended   int64     // the highest size that the kernel has got in other ways, as by a write or a SETATTR
	access     [3]uint32 // mode, owner and group; zero if unknown
	behind     time.Time // when the kernel last missed a lower size or new permissions; zero once it has them
	lastShrink uint64    // the highest Attr.Shrunk
	shrunk     time.Time // when a reply last had a lower size
	truncated  time.Time // when a truncation on this node was last answered
	cut        int64     // the size in that answer
	pid        uint32    // thread that asked last
	crowded    time.Time // when the asking thread last changed, or pages were dropped or written
	dropped    time.Time // when pages were last dropped
	news       news      // see repeat.go
	unsure     bool      // the file has grown, and the kernel may not know
}

// crowdTime is the longest that a thread is assumed to take to apply a reply to the kernel's inode.
const crowdTime = time.Second

// entry returns the table entry that an inode hashes to, which may belong to another file. The hash spreads the blocks
// of 1 024 inode numbers that clients allocate.
func (s *sizes) entry(ino rfs.InodeID) *toldSize {
	return &s.files[uint64(ino)*0x9e3779b97f4a7c15>>(64-sizeBits)]
}

// find returns the entry of a file, locked. Its toldFile is that of another file if this one is not in the table.
func (s *sizes) find(ino rfs.InodeID) *toldSize {
	t := s.entry(ino)
	if t.mu.Lock(); t.other.ino == ino {
		t.toldFile, t.other = t.other, t.toldFile
	}
	return t
}

// of is like find, but adds the file.
func (s *sizes) of(ino rfs.InodeID) *toldSize {
	t := s.find(ino)
	if t.ino != ino {
		t.toldFile, t.other = toldFile{ino: ino, size: -1}, t.toldFile
	}
	return t
}

// asks notes that a thread asks for the attributes of a file. mu is held.
func (t *toldSize) asks(pid uint32) {
	if t.pid != pid && t.pid != 0 {
		t.crowded = time.Now()
	}
	t.pid = pid
}

// ask notes a GETATTR that is under way.
func (s *sizes) ask(ino rfs.InodeID, pid uint32) {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino == ino {
		t.asks(pid)
	}
}

// noteDrop notes that the mount is about to drop pages. That also makes the kernel ignore the size in a pending reply.
func (s *sizes) noteDrop(ino rfs.InodeID) {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino == ino {
		t.noteDrop()
	}
}

func (t *toldFile) noteDrop() {
	t.crowded = time.Now()
	t.dropped = t.crowded
}

// noteVoid is noteDrop for the mount's own open of a file. It adds the file, since the pending reply may be the first.
func (s *sizes) noteVoid(ino rfs.InodeID) {
	t := s.of(ino)
	defer t.mu.Unlock()
	t.noteDrop()
}

// noteEnd records a call, such as a direct write, after which the kernel raises its size to end by itself.
func (s *sizes) noteEnd(ino rfs.InodeID, end int64) {
	t := s.of(ino)
	defer t.mu.Unlock()
	t.extended = max(t.extended, end)
}

// noteAppend records an append that ends at the offset end. The kernel raises its size to that offset by itself.
func (s *sizes) noteAppend(ino rfs.InodeID, end int64) {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino == ino {
		t.noteNews(end, t.access)
		t.size = end
	}
}

// tell records the size in a reply. It reports whether the kernel might ignore the reply and keep a smaller size.
func (s *sizes) tell(a *attr.Attr, pid uint32) (unsure bool) {
	if !a.IsRegular() {
		return false
	}
	t := s.of(a.Inode)
	defer t.mu.Unlock()
	t.asks(pid)
	t.unsure = t.unsure || t.size >= 0 && t.size != a.Size
	t.noteNews(a.Size, accessOf(a))
	if a.Size < t.extended {
		t.news.shorter, t.extended = true, 0
		t.news.count++
	}
	now, shorter := time.Now(), a.Size < t.size
	if shorter {
		t.shrunk = now
	}
	if a.Size < t.least || now.Sub(t.told) > crowdTime {
		t.least = a.Size
	}
	t.told = now
	t.size, t.access = a.Size, accessOf(a)
	t.noteShrink(a)
	return t.unsure && !shorter && a.Size > 0 && time.Since(t.crowded) < crowdTime
}

// noteShrink notes the last truncation that a reply names. If a later one has gone below lastCut, a low size in the kernel
// no longer shows a pending reply. Shrunk alone does not tell, since other files' truncations can raise it.
func (t *toldFile) noteShrink(a *attr.Attr) {
	if a.Shrunk > t.lastShrink && a.Size < t.cut {
		t.cut = 0
	}
	t.lastShrink = max(t.lastShrink, a.Shrunk)
}

// lowest returns the lowest size that the kernel may have, or may be about to apply. It clears the rest of that page
// when it does.
func (s *sizes) lowest(ino rfs.InodeID) int64 {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino != ino || t.size < 0 {
		return math.MaxInt64
	}
	return t.lowest()
}

func (t *toldFile) lowest() int64 {
	if time.Since(t.told) > crowdTime {
		return t.size
	}
	return min(t.size, t.least)
}

// reached returns a size that the kernel has at least, by replies and by its own calls, and the time of the last drop.
func (s *sizes) reached(ino rfs.InodeID) (size int64, dropped time.Time) {
	t := s.of(ino)
	defer t.mu.Unlock()
	return max(t.lowest(), t.extended), t.dropped
}

func accessOf(a *attr.Attr) [3]uint32 { return [...]uint32{a.Mode, a.UID, a.GID} }

// noteAccess records the permissions and the size in a reply that the kernel always applies.
func (s *sizes) noteAccess(a *attr.Attr) {
	if a.IsRegular() {
		t := s.of(a.Inode)
		defer t.mu.Unlock()
		t.access = accessOf(a)
		t.noteShrink(a)
		t.news.asked, t.news.newest = time.Now(), t.access
		t.noteApplied(a.Size)
	}
}

// noteLinked is noteAccess for the reply to a LINK, whose permissions are no news.
func (s *sizes) noteLinked(a *attr.Attr) {
	t := s.of(a.Inode)
	defer t.mu.Unlock()
	t.noteApplied(a.Size)
}

// noteApplied records a size that replaces the kernel's, even a larger one.
func (t *toldFile) noteApplied(size int64) {
	if t.extended = size; size < t.size {
		t.size, t.shrunk = size, time.Now()
	}
}

// mayBeLonger reports whether the kernel may not have applied a lower size yet. An OPEN does not tell it the size.
func (s *sizes) mayBeLonger(ino rfs.InodeID, size int64) bool {
	t := s.find(ino)
	defer t.mu.Unlock()
	return t.truncations.Load() > 0 || t.ino == ino && (t.size > size || time.Since(t.shrunk) < crowdTime)
}

// noteWrite records a buffered write, which raises the kernel's size to end when it returns. Until then the kernel may
// lack what other clients have written before end.
func (s *sizes) noteWrite(ino rfs.InodeID, off, end int64, shared bool) {
	t := s.of(ino)
	defer t.mu.Unlock()
	if t.crowded = time.Now(); end > t.size {
		t.size, t.unsure = end, t.unsure || shared || off > max(t.size, 0)
	}
}

// beginTruncate suspends storeLast during a local truncation, from which the kernel learns the size anyway, until end
// is called.
func (s *sizes) beginTruncate(ino rfs.InodeID, size int64) (end func(truncated bool)) {
	t := s.entry(ino)
	t.storing.Lock()
	defer t.storing.Unlock()
	t.truncations.Add(1)
	return func(truncated bool) {
		defer t.truncations.Add(-1)
		defer s.of(ino).mu.Unlock()
		if !truncated && size > t.size { // the kernel keeps its lower size
			return
		}
		if truncated {
			t.extended, t.truncated, t.cut = size, time.Now(), size
		}
		t.noteNews(max(size, t.size), t.access) // a stat may overtake the reply
		if t.size = size; size > 0 {            // a READ of an emptied file lacks whole pages, which shows the truncation anyway
			t.shrunk = time.Now()
		}
	}
}

// lastCut returns the size of a local truncation whose reply the kernel may be about to apply, or 0.
func (s *sizes) lastCut(ino rfs.InodeID) int64 {
	t := s.find(ino)
	defer t.mu.Unlock()
	if t.ino != ino || time.Since(t.truncated) > crowdTime {
		return 0
	}
	return t.cut
}

// endCut is called during a request that has the inode's lock. The kernel has finished all truncations then.
func (s *sizes) endCut(ino rfs.InodeID) {
	t := s.of(ino)
	defer t.mu.Unlock()
	t.cut = 0
}

// storeLast raises the size beyond off, unless that could undo a truncation. It reports whether it did.
func (s *sizes) storeLast(ino rfs.InodeID, off int64, size func() int64) bool {
	t := s.entry(ino)
	t.storing.RLock()
	unlock := sync.OnceFunc(t.storing.RUnlock)
	defer unlock()
	// The store raises the size at once. It then waits for its page, whose write-back a truncation holds up.
	defer time.AfterFunc(crowdTime, unlock).Stop()
	if t.truncations.Load() > 0 || size() <= off {
		return false
	}
	s.store(uint64(ino), off)
	return true
}

// raiseSize raises the kernel's cached size of a file to at least a.Size.
func (fs *fileSystem) raiseSize(ctx context.Context, a *attr.Attr) error {
	f, err := fs.c.Open(ctx, a.Inode, client.OpenRead|client.OpenDirect|client.OpenNoAtime)
	if err != nil {
		return err
	}
	// The read finds out whether the file is shorter by now, or has lost its end. Errors are left to the program's read.
	_, _ = f.ReadAt(ctx, make([]byte, 1), a.Size-1)
	fs.storeSize(a.Inode, min(a.Size, f.Size()), f.Size)
	return f.Close(ctx)
}

// storeSize raises the kernel's size to end, unless the file's size is lower by now.
func (fs *fileSystem) storeSize(ino rfs.InodeID, end int64, size func() int64) {
	fs.relieve() // the kernel may wait for a READ of that page
	if end > 0 && fs.sizes.storeLast(ino, end-1, size) {
		fs.finishStore(ino, end)
	}
}

// finishStore is called when a store has raised the kernel's size to end.
func (fs *fileSystem) finishStore(ino rfs.InodeID, end int64) {
	if fs.buffering(ino) == nil { // a drop makes the kernel ignore the reply, also one with a lower size
		fs.pages.drop(uint64(ino), end-1, 1) // the store may have left an empty page
	}
	t := fs.sizes.of(ino)
	t.unsure = t.unsure && t.size != end
	t.mu.Unlock()
}
