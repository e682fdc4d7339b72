package mount

import (
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"rfs"
)

// bypasses are the changes of a file that are under way and go past the page cache: direct writes, holes and copies.
// Another thread may fault such a page in meanwhile, and store into other bytes of it. The kernel then writes the whole
// page, which would undo the change. So these pages are treated like those of a shared file (pages.go): the mount saves
// their contents, and writes only the bytes that differ.
type bypasses struct {
	mu    sync.Mutex
	spans []pageSpan  // guarded by mu
	first [1]pageSpan // the memory of spans while one change runs at a time
}

// begin returns s, for end.
func (b *bypasses) begin(s pageSpan) pageSpan {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.spans == nil {
		b.spans = b.first[:0]
	}
	b.spans = append(b.spans, s)
	return s
}

func (b *bypasses) end(s pageSpan) {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.Index(b.spans, s)
	b.spans = slices.Delete(b.spans, i, i+1)
}

func (b *bypasses) meet(s pageSpan) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.ContainsFunc(b.spans, s.meets)
}

// unwatched is the promise for pages that no other client waits for.
type unwatched struct{}

func (unwatched) Recalled() <-chan struct{} { return nil }
func (unwatched) Dropped()                  {}

// beginBypass announces a change of n bytes at off, and drops the pages there that have no saved contents yet. The
// caller passes the result to bypasses.end.
func (fs *fileSystem) beginBypass(f *file, off, n int64) pageSpan {
	s := f.kept.bypasses.begin(pageSpan{f.Inode(), off, n})
	fs.writeStores(f, off, n)
	return s
}

// writeStores has the kernel write and drop the pages of n bytes at off, if a mapping may have changed them.
func (fs *fileSystem) writeStores(f *file, off, n int64) {
	if n > 0 && f.kept.mayBeDirty() {
		fs.relieve()
		fs.pages.dropAll(f.Inode(), off, n)
		if f.kept.stored.Load() {
			fs.pages.copies.await(pageSpan{f.Inode(), off, n})
		}
	}
}

// admitCopy refuses a copy into a part of a page that a mapping may change. The kernel would discard that page
// afterwards, with its stores. After the refusal it copies by reads and writes.
func (f *file) admitCopy(off, n int64) error {
	size := int64(unix.Getpagesize())
	if f.kept.mayBeDirty() && (off%size != 0 || n%size != 0 && off+n < f.Size()) {
		return rfs.ErrUnsupported
	}
	return nil
}
