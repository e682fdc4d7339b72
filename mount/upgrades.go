package mount

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
)

// upgrades prevents a deadlock between READs and recalls. A READ for the page cache may have to wait until its file is
// opened for writing (client.File.ExpectStores). That recalls this client's lease, the recall drops the file's pages,
// and the drop would wait for the pages that the READ has locked. So drops skip the pages of waiting READs, which are
// still empty and will be filled under the new lease. The same holds for READs that wait for another client's recall,
// and for the page that a buffered write has locked (buffered.go).
type upgrades struct {
	mu      sync.Mutex
	waiting []*pageSpan                   // guarded by mu
	drops   map[chan struct{}]rfs.InodeID // a signal restarts a drop, when another READ waits; guarded by mu
}

type pageSpan struct {
	ino    rfs.InodeID
	off, n int64 // n == 0: up to the end
}

// await is called before a READ for the page cache. It upgrades the file's O_RDWR handles to writers if that has not
// happened yet.
func (u *upgrades) await(ctx context.Context, f *file, off int64, n int) error {
	opened := f.kept.opened.Load()
	if f.kept.upgraded.Load() == opened {
		return nil
	}
	defer u.enter(&pageSpan{f.Inode(), off, int64(n)})()
	err := f.ExpectStores(ctx)
	if err == nil {
		f.kept.upgraded.Store(opened)
	}
	return err
}

// awaitDrop holds a READ of n bytes until a recall has dropped all other pages.
func (u *upgrades) awaitDrop(ctx context.Context, ino rfs.InodeID, off int64, n int, dropped <-chan struct{}) {
	if !pause.IsOver(dropped) {
		defer u.enter(&pageSpan{ino, off, int64(n)})()
		_ = pause.Await(ctx, dropped) // the read fails for the same reason
	}
}

func (u *upgrades) enter(s *pageSpan) (leave func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.waiting = append(u.waiting, s)
	for joined, ino := range u.drops {
		if ino == s.ino && len(joined) == 0 {
			joined <- struct{}{}
		}
	}
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.waiting = slices.DeleteFunc(u.waiting, func(x *pageSpan) bool { return x == s })
	}
}

// dropAround calls drop for the pages of all, except those of waiting requests. It reports whether there were any.
func (u *upgrades) dropAround(all pageSpan, drop func(ino rfs.InodeID, off, n int64)) (skipped bool) {
	joined := make(chan struct{}, 1)
	defer u.beginDrop(all.ino, joined)()
	for {
		gaps, done := u.gaps(all), make(chan struct{})
		go func() {
			defer close(done)
			for _, g := range gaps {
				drop(g.ino, g.off, g.n)
			}
		}()
		select {
		case <-done:
			return len(gaps) != 1 || gaps[0] != all
		case <-joined:
		}
	}
}

func (u *upgrades) beginDrop(ino rfs.InodeID, joined chan struct{}) (end func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.drops == nil {
		u.drops = map[chan struct{}]rfs.InodeID{}
	}
	u.drops[joined] = ino
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		delete(u.drops, joined)
	}
}

func (u *upgrades) gaps(all pageSpan) (gaps []pageSpan) {
	u.mu.Lock()
	defer u.mu.Unlock()
	slices.SortFunc(u.waiting, func(a, b *pageSpan) int { return cmp.Compare(a.off, b.off) })
	at := all.off
	for _, s := range u.waiting {
		if s.ino != all.ino || all.n > 0 && !s.meets(all) {
			continue
		}
		if s.off > at {
			gaps = append(gaps, pageSpan{all.ino, at, s.off - at})
		}
		at = max(at, s.off+s.n)
	}
	if rest := max(all.off+all.n-at, 0); rest > 0 || all.n == 0 {
		gaps = append(gaps, pageSpan{all.ino, at, rest})
	}
	return gaps
}
