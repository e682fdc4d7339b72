package mount

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"rfs"
	"rfs/internal/base/pause"
)

// upgrades are the READs for the page cache that wait until their file is open for writing (client.File.ExpectStores).
// That open recalls this client's lease, and the recall drops the file's pages. A drop waits for the pages that a READ
// has locked, so it has to go around these. They have no bytes yet, and get them under the new lease.
// The same goes for READs that meet the recall for another client.
type upgrades struct {
	mu      sync.Mutex
	waiting []*pageSpan                   // guarded by mu
	joined  map[rfs.InodeID]chan struct{} // for drops under way; closed when one more READ waits; guarded by mu
}

type pageSpan struct {
	ino    rfs.InodeID
	off, n int64 // n == 0: up to the end
}

// await precedes a READ of n bytes for the page cache.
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

// dropAround calls drop for all pages of a file but those of waiting READs. The last of a file's callers calls wake.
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
