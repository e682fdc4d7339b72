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

// lseek(2) with SEEK_END, and a read past the end through the page cache, send a GETATTR and then use the size in the kernel's inode. The kernel
// ignores an answer if it has taken another one for that inode meanwhile, though that may be the older. So a stat by a second thread could hide
// what another client has added. Where that may have happened, the mount also stores the file's last byte into the page cache, which
// always raises the size.

// sizes has the sizes that the kernel was told last, by inode number.
type sizes struct {
	store func(ino uint64, off int64, b byte) // device.store
	files [1 << sizeBits]toldSize
	// mapped has the files into whose pages a program may store, until the kernel forgets them. Nothing must overwrite those pages.
	mapped sync.Map
}

// sizeBits gives sizes room for 4 096 files. One that is pushed out by another is not protected until its next change.
const sizeBits = 12

type toldSize struct {
	mu sync.Mutex
	toldFile

	storing sync.RWMutex // shared during a store of a last byte; taken alone to raise cuts
	cuts    atomic.Int32 // truncations on this node that are under way
}

type toldFile struct {
	ino     rfs.InodeID
	size    int64
	pid     uint32    // that asked last
	crowded time.Time // when it took over from another thread, or pages were dropped
	unsure  bool      // the file has grown, and the kernel may not know
}

// crowdTime bounds how long a thread may take to hand an answer to the kernel's inode.
const crowdTime = time.Second

// place returns where the entry of a file is, if it has one. Clients take their inode numbers in blocks of 1 024, so these are spread.
func (s *sizes) place(ino rfs.InodeID) *toldSize {
	return &s.files[uint64(ino)*0x9e3779b97f4a7c15>>(64-sizeBits)]
}

// of returns the entry of a file, locked.
func (s *sizes) of(ino rfs.InodeID) *toldSize {
	t := s.place(ino)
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
	t := s.place(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
		t.asks(pid)
	}
}

// noteDrop notes a READ whose pages the mount is about to drop. That, too, makes the kernel ignore an answer under way.
func (s *sizes) noteDrop(ino rfs.InodeID) {
	t := s.place(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
		t.crowded = time.Now()
	}
}

// noteAppend notes an append up to end, to which the kernel raises its size by itself.
func (s *sizes) noteAppend(ino rfs.InodeID, end int64) {
	t := s.place(ino)
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ino == ino {
		t.size = end
	}
}

// tell notes an answer, and reports whether the kernel may keep a smaller size all the same.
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

// noteMapped notes that the kernel reads pages of a file through a handle that can store into them.
func (s *sizes) noteMapped(ino rfs.InodeID) { s.mapped.LoadOrStore(ino, nil) }

// forget notes that the kernel has dropped an inode, with its pages.
func (s *sizes) forget(ino rfs.InodeID) { s.mapped.Delete(ino) }

// beginCut precedes a truncation on this node, which gives the kernel the size by itself. endCut follows it.
func (s *sizes) beginCut(ino rfs.InodeID) *toldSize {
	t := s.place(ino)
	t.storing.Lock()
	defer t.storing.Unlock()
	t.cuts.Add(1)
	return t
}

func (t *toldSize) endCut() { t.cuts.Add(-1) }

// storeLast stores a byte, unless that could bring back the size from before a truncation. It reports whether it did.
func (s *sizes) storeLast(ino rfs.InodeID, off int64, b byte, size func() int64) bool {
	t := s.place(ino)
	t.storing.RLock()
	defer t.storing.RUnlock()
	if t.cuts.Load() > 0 || size() <= off {
		return false
	}
	s.store(uint64(ino), off, b)
	return true
}

// raiseSize makes the kernel's size of a file at least that in a.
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
	fs.pages.drop(uint64(a.Inode), off, 1) // the byte may be old by now, and the kernel may take it for the whole page
	t := fs.sizes.of(a.Inode)
	t.unsure = t.unsure && t.size != a.Size
	t.mu.Unlock()
	return f.Close(ctx)
}
