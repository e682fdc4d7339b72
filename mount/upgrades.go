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
// still empty and will be filled under the new lease. The same holds for READs that wait for another client's recall.
type upgrades struct {
	mu      sync.Mutex
	waiting []*pageSpan                   // guarded by mu
	joined  map[rfs.InodeID]chan struct{} // closed to restart a drop when another READ waits; guarded by mu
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
	if !isClosed(dropped) {
		defer u.enter(&pageSpan{ino, off, int64(n)})()
		_ = pause.Await(ctx, dropped) // the read fails for the same reason
	}
}

func (u *upgrades) enter(s *pageSpan) (leave func()) {
	u.mu.Lock()
	u.waiting = append(u.waiting, s)
	u.mu.Unlock()
	u.wake(s.ino)
	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.waiting = slices.DeleteFunc(u.waiting, func(x *pageSpan) bool { return x == s })
	}
}

// wake makes the drops of a file begin again.
func (u *upgrades) wake(ino rfs.InodeID) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if c := u.joined[ino]; c != nil {
		close(c)
		delete(u.joined, ino)
	}
}

// dropAround calls drop for all pages of a file except those of waiting READs. The last concurrent caller for a file
// must call wake afterwards, to clean up.
func (u *upgrades) dropAround(ino rfs.InodeID, drop func(ino rfs.InodeID, off, n int64)) {
	for {
		gaps, joined := u.gaps(ino)
		done := make(chan struct{})
		go func() {
			defer close(done)
			for _, g := range gaps {
				drop(ino, g.off, g.n)
			}
		}()
		select {
		case <-done:
			return
		case <-joined:
		}
	}
}

func (u *upgrades) gaps(ino rfs.InodeID) (gaps []pageSpan, joined <-chan struct{}) {
	u.mu.Lock()
	defer u.mu.Unlock()
	slices.SortFunc(u.waiting, func(a, b *pageSpan) int { return cmp.Compare(a.off, b.off) })
	var at int64
	for _, s := range u.waiting {
		if s.ino != ino {
			continue
		}
		if s.off > at {
			gaps = append(gaps, pageSpan{ino, at, s.off - at})
		}
		at = max(at, s.off+s.n)
	}
	if u.joined == nil {
		u.joined = map[rfs.InodeID]chan struct{}{}
	}
	if u.joined[ino] == nil {
		u.joined[ino] = make(chan struct{})
	}
	return append(gaps, pageSpan{ino, at, 0}), u.joined[ino]
}
