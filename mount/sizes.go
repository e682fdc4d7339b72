package mount

import (
	"context"
	"errors"
	"io"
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
// stores the file's last byte into the page cache, which always raises the size.

// sizes records, by inode number, the file size that was last reported to the kernel.
type sizes struct {
	store func(ino uint64, off int64, b byte) // device.store
	files [1 << sizeBits]toldSize
	// mapped is the set of files that may have writable mappings, until the kernel forgets them. The mount must not
	// store into their pages.
	mapped sync.Map
}

// sizeBits makes the table hold 4 096 files. A file that a collision evicts is not protected until its size changes
// again.
const sizeBits = 12

type toldSize struct {
	mu sync.Mutex
	toldFile

	storing     sync.RWMutex // held shared by storeLast, and exclusively to increment truncations
	truncations atomic.Int32 // truncations on this node that are under way
}

type toldFile struct {
	ino     rfs.InodeID
	size    int64
	pid     uint32    // thread that asked last
	crowded time.Time // when the asking thread last changed, or pages were dropped
	unsure  bool      // the file has grown, and the kernel may not know
}

// crowdTime is the longest that a thread is assumed to take to apply a reply to the kernel's inode.
const crowdTime = time.Second

// entry returns the table entry that an inode hashes to, which may belong to another file. The hash spreads the blocks
// of 1 024 inode numbers that clients allocate.
func (s *sizes) entry(ino rfs.InodeID) *toldSize {
	return &s.files[uint64(ino)*0x9e3779b97f4a7c15>>(64-sizeBits)]
}

// of returns the entry of a file, locked.
func (s *sizes) of(ino rfs.InodeID) *toldSize {
	t := s.entry(ino)
	if t.mu.Lock(); t.ino != ino {
		t.toldFile = toldFile{ino: ino, size: -1}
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
	t := s.entry(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
		t.asks(pid)
	}
}

// noteDrop notes a READ whose pages the mount is about to drop. A drop also makes the kernel ignore the size in a
// pending reply.
func (s *sizes) noteDrop(ino rfs.InodeID) {
	t := s.entry(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
		t.crowded = time.Now()
	}
}

// noteAppend records an append that ends at the offset end. The kernel raises its size to that offset by itself.
func (s *sizes) noteAppend(ino rfs.InodeID, end int64) {
	t := s.entry(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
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
	t.size = a.Size
	if !t.unsure || a.Size == 0 || time.Since(t.crowded) >= crowdTime {
		return false
	}
	_, mapped := s.mapped.Load(a.Inode)
	return !mapped
}

// noteMapped records that a file may have a writable mapping.
func (s *sizes) noteMapped(ino rfs.InodeID) { s.mapped.LoadOrStore(ino, nil) }

// forget notes that the kernel has dropped an inode, with its pages.
func (s *sizes) forget(ino rfs.InodeID) { s.mapped.Delete(ino) }

// beginTruncate suspends storeLast during a local truncation, from which the kernel learns the size anyway. The caller
// must call endTruncate afterwards.
func (s *sizes) beginTruncate(ino rfs.InodeID) *toldSize {
	t := s.entry(ino)
	t.storing.Lock()
	defer t.storing.Unlock()
	t.truncations.Add(1)
	return t
}

func (t *toldSize) endTruncate() { t.truncations.Add(-1) }

// storeLast stores a byte, unless that could bring back the size from before a truncation. It reports whether it did.
func (s *sizes) storeLast(ino rfs.InodeID, off int64, b byte, size func() int64) bool {
	t := s.entry(ino)
	t.storing.RLock()
	defer t.storing.RUnlock()
	if t.truncations.Load() > 0 || size() <= off {
		return false
	}
	s.store(uint64(ino), off, b)
	return true
}

// raiseSize raises the kernel's cached size of a file to at least a.Size.
func (fs *fileSystem) raiseSize(ctx context.Context, a *attr.Attr) error {
	f, err := fs.c.Open(ctx, a.Inode, client.OpenRead|client.OpenDirect|client.OpenNoAtime)
	if err != nil {
		return err
	}
	var last [1]byte
	off := a.Size - 1
	if n, err := f.ReadAt(ctx, last[:], off); n == 0 {
		if errors.Is(err, io.EOF) { // the file is shorter by now
			err = nil
		}
		return errors.Join(err, f.Close(ctx))
	}
	fs.relieve() // the kernel may wait for a READ of that page
	if !fs.sizes.storeLast(a.Inode, off, last[0], f.Size) {
		return f.Close(ctx)
	}
	// Drop the page again: the byte may be stale by now, and the kernel may consider the whole page valid.
	fs.pages.drop(uint64(a.Inode), off, 1)
	t := fs.sizes.of(a.Inode)
	t.unsure = t.unsure && t.size != a.Size
	t.mu.Unlock()
	return f.Close(ctx)
}
