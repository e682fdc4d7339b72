package pinned

import (
	"slices"
	"sync/atomic"
	"time"

	"rfs/internal/base/pause"
)

const (
	tickTime   = 50 * time.Millisecond
	lifeTicks  = 200 // how many ticks a page is watched
	leastTicks = 3   // the minimum when memory is short; all READs of the page's first tick have ended by then
)

// A clock measures the age of watched pages. It stops while a READ of the mount is stuck, because that READ may have
// pinned any of them. It counts the READs in flight by the tick in which they began.
type clock struct {
	turn  atomic.Uint32
	reads [2]atomic.Int32
}

// BeginRead notes a READ of any file. The caller passes the result to EndRead.
func (c *clock) BeginRead() uint32 {
	turn := c.turn.Load() % 2
	c.reads[turn].Add(1)
	return turn
}

// EndRead notes the end of a READ.
func (c *clock) EndRead(turn uint32) { c.reads[turn].Add(-1) }

// advance begins the next tick, unless a READ of the tick before this one is still under way.
func (c *clock) advance() bool {
	if c.reads[(c.turn.Load()+1)%2].Load() > 0 {
		return false
	}
	c.turn.Add(1)
	return true
}

// run ticks for as long as there are shelves.
func (w *Watch) run() {
	for more := true; more && pause.For(w.ctx, tickTime); {
		if w.advance() {
			w.tick()
		}
		w.mu.Lock()
		more = len(w.shelves) > 0
		w.ticking = more
		w.mu.Unlock()
	}
}

// tick rescues late bytes in the background, for programs that make no further request. Most reads are short, so it
// checks a shelf at growing intervals: at ages of 4, 8, 16 ticks and so on.
func (w *Watch) tick() {
	w.adding.Lock() // afterwards none of these shelves gets another page
	w.mu.Lock()
	w.ticks++
	close(w.ticked)
	w.ticked = make(chan struct{})
	now, shelves := w.ticks, slices.Clone(w.shelves)
	w.mu.Unlock()
	w.adding.Unlock()
	for _, s := range shelves {
		if age := now - s.born; age > leastTicks && age&(age-1) == 0 || age >= lifeTicks {
			w.rescueShelf(s, age >= lifeTicks)
		}
	}
	w.sweep(func(s *shelf) bool { return s.watched == 0 || now-s.born >= lifeTicks })
}

// evictSurplus evicts the oldest shelves while there are too many. It waits for a shelf to reach leastTicks, but with
// a timeout, because the READ that stops the clock may itself be waiting for this WRITE.
//
// It runs before the WRITE is answered, on purpose. A job that is short of memory waits for pages under write-back,
// but is killed if it finds only clean pages that cannot be reclaimed.
func (w *Watch) evictSurplus(share int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for began := w.ticks; ; w.mu.Lock() {
		s := surplus(w.shelves, w.cfg.Shelves, share)
		if s == nil || s.born > began { // later WRITEs wait for their own shelves
			return
		}
		left, ticked := lifeTicks*tickTime-time.Since(s.made), w.ticked
		isYoung := s.watched > 0 && w.ticks-s.born < leastTicks && left > 0
		w.mu.Unlock()
		if isYoung && w.ctx.Err() == nil {
			pause.Until(w.ctx, left, ticked)
		} else {
			w.evict(s)
		}
	}
}

// surplus returns the shelf to evict, or nil. That is the oldest shelf if there are more than most, or else the oldest
// one of this share if the share is exceeded. It never returns the shelf being filled. mu is held.
func surplus(shelves []*shelf, most, share int) (oldest *shelf) {
	if len(shelves) > most {
		return shelves[0]
	}
	size := 0
	for i := len(shelves) - 1; i >= 0 && share > 0; i-- {
		if s := shelves[i]; slices.Contains(s.shares, share) {
			if size += ShelfSize - s.freeBytes(); size > share {
				oldest = s
			}
		}
	}
	return oldest
}

// evict checks a shelf's pages one last time, and closes it early.
func (w *Watch) evict(old *shelf) {
	w.evicting.Lock()
	defer w.evicting.Unlock()
	w.rescueShelf(old, true)
	w.sweep(func(s *shelf) bool { return s.watched == 0 || s == old })
}

// rescueShelf rescues late bytes from those pages of a shelf that the kernel may have dropped. If last is set, it
// checks all pages.
func (w *Watch) rescueShelf(s *shelf, last bool) {
	byFile := map[*file][]*page{}
	w.mu.Lock()
	for _, p := range s.pages {
		if p.was != nil && (p.loose || last) {
			byFile[p.file] = append(byFile[p.file], p)
		}
	}
	w.mu.Unlock()
	for f, pages := range byFile {
		if err := w.rescue(w.ctx, f, pages); err != nil && w.ctx.Err() == nil {
			w.cfg.Warn(err)
		}
	}
}

// sweep closes the shelves for which isOver returns true, and forgets their pages.
func (w *Watch) sweep(isOver func(*shelf) bool) {
	w.adding.Lock()
	defer w.adding.Unlock()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.shelves = slices.DeleteFunc(w.shelves, func(s *shelf) bool {
		if !isOver(s) {
			return false
		}
		for _, p := range s.pages {
			p.forget()
			w.tidy(p.file)
		}
		s.pipe.Close()
		shelfCopies.Put(s.copies)
		return true
	})
	if len(w.shelves) == 0 && w.lens != nil {
		w.lens.close()
		w.lens = nil
	}
}
