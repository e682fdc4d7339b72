package pinned

import (
	"iter"
	"slices"
	"sync"

	"rfs"
)

// maxCopies limits how many dropped pages of one offset are checked for a READ or a change. Two nodes that share a
// counter drop its page a thousand times a second. Sync and tick check the older pages, too.
const maxCopies = 16

// maxThreads limits the size of file.synced. A thread that is forgotten checks all pages at its next Sync.
const maxThreads = 1024

// A file holds the watched pages of an inode.
type file struct {
	ino rfs.InodeID
	// order serializes rescues with each other and with the kernel's WRITEs, which hold it for reading. Otherwise
	// older bytes could overwrite newer ones.
	order sync.RWMutex

	handle Handle            // rescues write through it
	writes int               // WRITEs under way
	queue  []*page           // oldest first, so loose pages come first; queue[0] is always watched
	at     map[int64][]*page // by offset, the newest last
	// witnesses are two offsets that reveal whether the kernel has silently dropped the whole file, which it does in
	// ascending order. They belong to the oldest and to the lowest page that is not loose. If both are still cached,
	// all such pages are. It is nil if all pages are loose.
	witnesses []int64
	stale     map[int64][]*change // by offset, the rescued bytes that the kernel's present page may lack
	added     int                 // pages so far
	synced    map[uint32]int      // by thread, the value of added at its last Sync
	lost      error               // error of a failed rescue, until Watch.Lost reports it
}

// A change holds the contents of a page before and after late bytes arrived.
type change struct {
	page     *page
	was, now []byte
	// refreshed says that the kernel has dropped the copy that lacked these bytes. Before Linux 6.16 its WRITE may
	// still come, so the change stays until the next READ of the offset, or the end of the page's watch.
	refreshed bool
}

func (f *file) add(p *page) {
	copies := append(f.at[p.off], p)
	if len(copies) > maxCopies {
		copies[0].buried, copies = true, copies[1:]
	}
	f.added++
	p.number, f.at[p.off], f.queue = f.added, copies, append(f.queue, p)
	if f.witnesses == nil {
		f.witnesses = []int64{p.off, p.off}
	}
	f.witnesses[1] = min(f.witnesses[1], p.off)
	p.shelf.watched++
}

// forget ends the watch of a page.
func (p *page) forget() {
	if p.was == nil {
		return
	}
	p.was = nil
	p.shelf.watched--
	f := p.file
	if f.at[p.off] = slices.DeleteFunc(f.at[p.off], func(q *page) bool { return q == p }); len(f.at[p.off]) == 0 {
		delete(f.at, p.off)
	}
	f.prune(p.off)
	for len(f.queue) > 0 && f.queue[0].was == nil {
		f.queue[0], f.queue = nil, f.queue[1:]
	}
}

func (f *file) newest(off int64) *page {
	if copies := f.at[off]; len(copies) > 0 {
		return copies[len(copies)-1]
	}
	return nil
}

// loosen notes that the kernel may have dropped any page that is watched now.
func (f *file) loosen() {
	for i := len(f.queue) - 1; i >= 0 && !f.queue[i].loose; i-- {
		f.queue[i].loose = true
	}
	f.witnesses = nil
}

// within returns the pages that overlap [off, end). Pages with the same offset are listed oldest first.
func (f *file) within(off, end int64) (all []*page) {
	for _, copies := range overlapping(f.at, off, end) {
		all = append(all, copies...)
	}
	return all
}

// replaced returns the pages of [off, end) whose offset the kernel has read again.
func (f *file) replaced(off, end int64) []*page {
	return slices.DeleteFunc(f.within(off, end), func(p *page) bool { return !p.replaced })
}

// dropped notes that the kernel lacks, or is about to drop, the pages of [off, end), and returns the watched ones.
func (f *file) dropped(off, end int64) []*page {
	all := f.within(off, end)
	isInside := func(at int64) bool { return off < at+int64(pageSize) && at < end }
	if slices.ContainsFunc(all, func(p *page) bool { return !p.loose }) || slices.ContainsFunc(f.witnesses, isInside) {
		f.loosen()
	}
	return all
}

// prune removes the changes at an offset that no WRITE needs any more.
func (f *file) prune(off int64) {
	if left := slices.DeleteFunc(f.stale[off], func(c *change) bool { return c.refreshed && c.page.was == nil }); len(left) > 0 {
		f.stale[off] = left
	} else {
		delete(f.stale, off)
	}
}

// supersede stops correct from applying rescued bytes in [off, end), because that range is getting newer data.
func (f *file) supersede(off, end int64) {
	for at, changes := range overlapping(f.stale, off, end) {
		for _, c := range changes {
			to := min(end-at, int64(len(c.was)))
			from := min(max(off-at, 0), to)
			copy(c.was[from:to], c.now[from:to])
		}
	}
}

// correct puts rescued bytes into a WRITE of pages that the kernel had read before the rescue.
func (f *file) correct(data []byte, off int64) {
	for at, changes := range overlapping(f.stale, off, off+int64(len(data))) {
		for _, c := range changes {
			b := data[at-off:]
			for i := range min(len(b), len(c.was)) {
				if b[i] == c.was[i] {
					b[i] = c.now[i]
				}
			}
		}
	}
}

// overlapping yields the entries of m whose pages overlap [off, end). It takes O(len(m)) time, however large the range
// is.
func overlapping[T any](m map[int64]T, off, end int64) iter.Seq2[int64, T] {
	size := int64(pageSize)
	first := off - off%size
	return func(yield func(int64, T) bool) {
		if (end-first)/size > int64(len(m)) {
			for at, v := range m {
				if first <= at && at < end && !yield(at, v) {
					return
				}
			}
			return
		}
		for at := first; first <= at && at < end; at += size { // the sum overflows after the last possible page
			if v, ok := m[at]; ok && !yield(at, v) {
				return
			}
		}
	}
}
