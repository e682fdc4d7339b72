package pinned

import (
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"rfs"
	"rfs/internal/handover"
)

// Export describes the watched pages for a successor, which answers the READs that may have pinned them. The kernel
// must have dropped them all. The caller calls EndExport, also after an error.
func (w *Watch) Export(x *handover.State, fds *handover.Descriptors) (err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, f := range w.files.Range {
		err = errors.Join(err, f.(*file).lost) // its program has yet to hear of it
	}
	dup := func(fd int) handover.FD { // a tick may close the shelf
		fd, failed := unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)
		if err = errors.Join(err, failed); failed != nil {
			return 0
		}
		return fds.Add(fd)
	}
	for _, s := range w.shelves {
		shelf := handover.Shelf{Out: dup(s.pipe.Out), In: dup(s.pipe.In)}
		for _, p := range s.pages {
			if p.was != nil {
				shelf.Pages = append(shelf.Pages, handover.Page{
					Inode: p.file.ino, Off: p.off, Pos: p.pos, Was: append([]byte(nil), p.was...),
					Sure: p.sure, Replaced: p.replaced, Buffered: p.buffered, ClearedFrom: p.clearedFrom, ClearedTo: p.clearedTo,
				})
			}
		}
		x.Shelves = append(x.Shelves, shelf)
	}
	return err
}

// EndExport closes the descriptors that Export has added.
func EndExport(x *handover.State, fds handover.Descriptors) {
	for _, s := range x.Shelves {
		Pipe{fds.Get(s.Out), fds.Get(s.In)}.Close()
	}
}

// Import watches the pages of a predecessor, and rescues their late bytes through the given handles. Their time begins
// with Resume.
func (w *Watch) Import(shelves []handover.Shelf, fds handover.Descriptors, handles map[rfs.InodeID]Handle) (err error) {
	for _, x := range shelves {
		// It counts as born before the first tick, so that it takes no more pages.
		s := &shelf{pipe: Pipe{fds.Get(x.Out), fds.Get(x.In)}, made: time.Now(), born: -1, copies: new([ShelfSize]byte)}
		w.shelves = append(w.shelves, s)
		for i := range x.Pages {
			if h := handles[x.Pages[i].Inode]; h != nil {
				w.importPage(s, h, &x.Pages[i])
			}
		}
	}
	if len(shelves) > 0 {
		w.lens, err = newLens()
	}
	return err
}

func (w *Watch) importPage(s *shelf, h Handle, x *handover.Page) {
	f := w.enter(h)
	defer w.leave(f)
	w.mu.Lock()
	defer w.mu.Unlock()
	p := &page{
		file: f, off: x.Off, shelf: s, pos: x.Pos, was: x.Was,
		sure: x.Sure, replaced: x.Replaced, buffered: x.Buffered, clearedFrom: x.ClearedFrom, clearedTo: x.ClearedTo,
	}
	s.pages = append(s.pages, p)
	f.add(p)
	f.loosen()
}

// Resume starts the clock after Import.
func (w *Watch) Resume() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.ticking = len(w.shelves) > 0; w.ticking {
		go w.run()
	}
}
