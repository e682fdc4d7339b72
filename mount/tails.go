package mount

import (
	"slices"
	"sync"
	"sync/atomic"

	"rfs"
	"rfs/raftmeta/attr"
)

// tails keeps zeros out of the reads of a growing file. The kernel fills a file's last page with zeros. If it learned of
// a larger size while it has that page, a read would return them. A writer has the page dropped before its call
// returns, but another thread can ask for the size earlier. So the mount notes each last page that may be out of date:
//
//	a READ of pages reaches the file's end    until it is answered or, if others write the file, its pages are dropped
//	a write on this node makes it longer      until its pages are dropped
//
// A GETATTR with a larger size drops such a page first. The kernel is made to ignore the size in any other answer.
type tails struct {
	count atomic.Int32 // of all ends
	mu    sync.Mutex
	ends  map[rfs.InodeID][]int64 // guarded by mu
}

// A tail is an offset from which on a cached page may have zeros in place of the file's bytes. The zero value is none.
type tail struct {
	ino rfs.InodeID
	end int64
}

// begin notes a read or write up to end, if that is past the file's size and any handle reads through the page cache.
func (t *tails) begin(f *file, end int64) tail {
	if f.kept.cached.Load() == 0 {
		return tail{}
	}
	x := tail{f.Inode(), f.Size()}
	if end <= x.end {
		return tail{}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ends == nil {
		t.ends = map[rfs.InodeID][]int64{}
	}
	t.ends[x.ino] = append(t.ends[x.ino], x.end)
	t.count.Add(1)
	return x
}

func (t *tails) end(x tail) {
	if x.ino == 0 {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	i := slices.Index(t.ends[x.ino], x.end)
	if t.ends[x.ino] = slices.Delete(t.ends[x.ino], i, i+1); len(t.ends[x.ino]) == 0 {
		delete(t.ends, x.ino)
	}
	t.count.Add(-1)
}

// uncovers returns the lowest tail, and whether the size in a lies beyond it.
func (fs *fileSystem) uncovers(a *attr.Attr) (from int64, ok bool) {
	t := &fs.pages.tails
	if t.count.Load() == 0 {
		return 0, false
	}
	if _, mapped := fs.sizes.mapped.Load(a.Inode); mapped { // raiseSize could not make up for an ignored answer
		return 0, false
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	from = a.Size
	for _, end := range t.ends[a.Inode] {
		from = min(from, end)
	}
	return from, from < a.Size
}

// dropTail drops the pages whose zeros the size in a would uncover. If it reports true, the kernel ignores the answer under way.
func (fs *fileSystem) dropTail(a *attr.Attr) bool {
	from, ok := fs.uncovers(a)
	if ok {
		fs.relieve() // the kernel may wait for a READ of these pages
		fs.pages.dropAll(a.Inode, from, a.Size-from)
	}
	return ok
}

// hideTail is dropTail for a request that must not wait for pages, since the kernel holds locks for it.
func (fs *fileSystem) hideTail(a *attr.Attr) {
	if _, ok := fs.uncovers(a); ok {
		fs.pages.drop(uint64(a.Inode), -1, 0) // only the attributes
		fs.sizes.noteDrop(a.Inode)
	}
}
