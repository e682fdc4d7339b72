package pinned

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"rfs"
)

// A Handle is a file that is open for reading and writing.
type Handle interface {
	Inode() rfs.InodeID
	Size() int64
	// WriteChanged writes those bytes of p that differ from was.
	WriteChanged(ctx context.Context, p, was []byte, off int64) error
}

// Retrieve puts references to up to n bytes of cached pages into a pipe, and returns how many bytes they cover. It
// stops at the first page that is not cached. If the pipe is nil, it only counts.
type Retrieve func(ino rfs.InodeID, off int64, n int, to *Pipe) (int, error)

// Config connects a Watch to its mount.
type Config struct {
	Retrieve Retrieve
	// Drop returns when the kernel has written back and dropped the pages in the range.
	Drop func(ino rfs.InodeID, off, n int64)
	// Wrote reports the bytes that were rescued from the kernel's newest copy of a page.
	Wrote func(ino rfs.InodeID, off int64, data []byte)
	// Shelves limits the number of shelves. Each holds ShelfSize bytes of pages, a copy of them, and two descriptors.
	Shelves int
	// Spares is how many more shelves KeepSpares may fill.
	Spares int
	// LargeFolios says that the kernel may cache several pages as one, which it cannot read one by one.
	LargeFolios bool
	// Warn reports an error that cannot be returned to any request.
	Warn func(error)
}

// A Watch holds on to the pages that the kernel has written from mappings. It is safe for concurrent use.
//
// The lock order is evicting, then file.order, then adding, then mu.
type Watch struct {
	cfg Config
	ctx context.Context
	clock
	// trusted says that Retrieve never returns a page that the kernel has yet to fill. See Trust.
	trusted atomic.Bool
	files   sync.Map // inode -> *file; changed under mu
	count   atomic.Int32
	spared  atomic.Bool // set once the first spare is taken

	evicting sync.Mutex // held during evict, so that only one waiting WRITE checks the shelf
	adding   sync.Mutex // held while pages are added to a shelf

	mu      sync.Mutex // guards the fields below, and all shelves, pages and files
	shelves []*shelf   // the oldest first
	spares  spares
	lens    *lens // nil while there is no shelf
	ticks   int
	ticked  chan struct{} // is closed and replaced at each tick
	ticking bool
}

// A page is a reference to the page of memory that backed an offset of a file when the kernel wrote it.
type page struct {
	file   *file
	off    int64
	number int // sequence number within its file, starting at 1
	shelf  *shelf
	pos    int    // offset in the shelf's pipe
	was    []byte // the bytes that were written from it; nil when it is no longer watched

	sure     bool // it is surely the page of its WRITE (see Trust)
	spared   bool // it came from the spares
	loose    bool // the kernel may have dropped it
	replaced bool // the kernel has dropped it, and has read the offset into another page
	buffered bool // a buffered write may have put another page at its offset
	buried   bool // its offset has had maxCopies newer pages
	refused  bool // a read-ahead over it was refused, and no READ has followed
	// The kernel may have zeroed the bytes [clearedFrom, clearedTo) itself, so zeros there are not late bytes.
	clearedFrom, clearedTo int
}

// Start readies the Watch for its first Write. It ends with ctx, and the caller then calls Close.
func (w *Watch) Start(ctx context.Context, cfg Config) {
	w.ctx, w.cfg, w.ticked = ctx, cfg, make(chan struct{})
	w.spares.at = map[pageKey]spare{}
}

// Trust declares that the kernel either keeps a page until its WRITE is answered, or retrieves only filled pages.
// Other kernels could return a fresh page that still holds unrelated data. So until Trust is called, a page is watched
// only if it matches its WRITE, and only until the next READ of its offset. This does not apply to spares.
func (w *Watch) Trust() { w.trusted.Store(true) }

// Trusted reports whether Trust was called.
func (w *Watch) Trusted() bool { return w.trusted.Load() }

// find returns the entry of a file, or nil. It costs one load on a mount without watched pages.
func (w *Watch) find(ino rfs.InodeID) *file {
	if w.count.Load() == 0 {
		return nil
	}
	x, _ := w.files.Load(ino)
	f, _ := x.(*file)
	return f
}

// Has reports whether pages of a file are watched.
func (w *Watch) Has(ino rfs.InodeID) bool { return w.find(ino) != nil }

// Write starts watching the mapped pages of a WRITE, and then calls write to store them. It may first patch rescued
// bytes into data. fleeting says that the mount is about to drop the pages.
//
// A share other than 0 limits the watched bytes of all WRITEs that pass the same value, more tightly than
// Config.Shelves. It must be at least ShelfSize.
func (w *Watch) Write(h Handle, data []byte, off int64, share int, fleeting bool, write func() error) error {
	defer w.evictSurplus(share)
	f := w.enter(h)
	defer w.leave(f)
	// Rescue the late bytes of earlier copies first, because this WRITE may hold newer values for them.
	if err := w.rescueRange(w.ctx, f.ino, off, off+int64(len(data)), (*file).replaced); err != nil {
		w.cfg.Warn(err)
	}
	f.order.RLock()
	defer f.order.RUnlock()
	for at := 0; at < len(data); {
		n, err := w.hold(f, data[at:], off+int64(at), share)
		if err != nil {
			w.cfg.Warn(err)
			break
		}
		at += max(n, pageSize) // a kernel that writes from copies may have dropped a page already
	}
	w.mu.Lock()
	if fleeting {
		f.loosen()
	}
	f.correct(data, off)
	w.mu.Unlock()
	return write()
}

// enter finds or creates a file's entry, and keeps it alive until leave.
func (w *Watch) enter(h Handle) *file {
	w.mu.Lock()
	defer w.mu.Unlock()
	f := w.find(h.Inode())
	if f == nil {
		f = &file{ino: h.Inode(), at: map[int64][]*page{}, stale: map[int64][]*change{}, synced: map[uint32]int{}}
		w.files.Store(f.ino, f)
		w.count.Add(1)
	}
	f.handle = h
	f.writes++
	return f
}

func (w *Watch) leave(f *file) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f.writes--
	w.tidy(f)
}

// tidy removes a file's entry if it is no longer needed. mu is held.
func (w *Watch) tidy(f *file) {
	if f.writes == 0 && len(f.queue) == 0 && len(f.stale) == 0 && f.lost == nil && w.files.CompareAndDelete(f.ino, f) {
		w.count.Add(-1)
	}
}

// hold puts the first pages of data on the newest shelf, and returns how many bytes they cover.
func (w *Watch) hold(f *file, data []byte, off int64, share int) (int, error) {
	w.adding.Lock()
	defer w.adding.Unlock()
	s, err := w.openShelf()
	if err != nil {
		return 0, err
	}
	trusted := w.Trusted()
	n, spared, err := w.retrieve(f, off, min(len(data), s.freeBytes()), &s.pipe, trusted)
	was := s.copies[s.size:][:n]
	copy(was, data)
	w.mu.Lock()
	defer w.mu.Unlock()
	s.noteShare(share)
	first := len(s.pages)
	for part := range slices.Chunk(was, pageSize) {
		if old := f.newest(off); old != nil && !old.replaced { // it is the same page
			old.forget()
		}
		p := &page{file: f, off: off, shelf: s, pos: s.size, was: part, sure: trusted || spared, spared: spared}
		f.add(p)
		s.pages, s.size, off = append(s.pages, p), s.size+len(part), off+int64(len(part))
	}
	if spared {
		f.loosen()
	} else if err == nil && !trusted {
		_, err = w.compare(s.pages[first:], func(p *page, _ []byte) { p.forget() })
	}
	return n, err
}

// retrieve gets the pages of a WRITE from the kernel or from the spares. A trusted kernel is asked first, because
// success also shows that the pages are still cached. adding is held.
func (w *Watch) retrieve(f *file, off int64, n int, to *Pipe, trusted bool) (got int, spared bool, err error) {
	for _, spared = range [...]bool{!trusted, trusted} {
		if spared {
			got, err = w.useSpares(f, off, n, to)
		} else {
			got, err = w.cfg.Retrieve(f.ino, off, n, to)
		}
		if got > 0 || err != nil {
			return got, spared, err
		}
	}
	return 0, false, nil
}

// openShelf returns a shelf of the current tick that can take another page. adding is held.
func (w *Watch) openShelf() (_ *shelf, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if n := len(w.shelves); n > 0 && w.shelves[n-1].born == w.ticks && w.shelves[n-1].freeBytes() > 0 {
		return w.shelves[n-1], nil
	}
	if w.lens == nil {
		if w.lens, err = newLens(); err != nil {
			return nil, err
		}
	}
	s := &shelf{made: time.Now(), born: w.ticks}
	if s.pipe, err = NewPipe(ShelfSize); err != nil {
		return nil, err
	}
	s.copies = shelfCopies.Get().(*[ShelfSize]byte)
	w.shelves = append(w.shelves, s)
	if !w.ticking {
		w.ticking = true
		go w.run()
	}
	return s, nil
}

// Release is called before a handle is closed. If rescues write through that handle, Release gets a replacement from
// the callback another. If there is none, the file has no writable mapping left, and is no longer watched.
func (w *Watch) Release(ctx context.Context, h Handle, another func() Handle) error {
	f := w.find(h.Inode())
	if f == nil {
		return nil
	}
	err := w.rescueLoose(ctx, f, 0)
	unlock := w.lockHandle(f)
	passed := f.passOn(h, another)
	if !passed {
		// A block device marks a pinned page dirty again in a kernel thread, after the read has returned. The kernel
		// cannot write that page once its last mapping is gone.
		f.loosen()
	}
	if unlock(); passed {
		return err
	}
	err = errors.Join(err, w.rescueLoose(ctx, f, 0))
	defer w.lockHandle(f)()
	if f.passOn(h, another) {
		return err
	}
	return errors.Join(err, w.unwatch(f))
}

// lockHandle takes f.order and mu, so that no rescue uses the file's handle.
func (w *Watch) lockHandle(f *file) (unlock func()) {
	f.order.Lock()
	w.mu.Lock()
	return func() {
		w.mu.Unlock()
		f.order.Unlock()
	}
}

// passOn reports whether rescues now write through another handle than h. order and mu are held.
func (f *file) passOn(h Handle, another func() Handle) bool {
	if f.handle != h {
		return true
	}
	next := another()
	if next != nil {
		f.handle = next
	}
	return next != nil
}

// unwatch forgets a file's handle and pages, and returns the error of a rescue that has failed. f.order and mu are held.
func (w *Watch) unwatch(f *file) (lost error) {
	f.handle = nil
	for _, p := range slices.Clone(f.queue) {
		p.forget()
	}
	lost, f.lost = f.lost, nil
	w.tidy(f)
	return lost
}

// Close releases all pages. No request may be under way.
func (w *Watch) Close() {
	all := func(*shelf) bool { return true }
	w.sweep(all)
	w.sweepSpares(all)
}
