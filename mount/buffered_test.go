package mount

import (
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"golang.org/x/sys/unix"

	"rfs"
)

// A pageCache stands for the kernel. A drop of its locked page waits until unlocked is closed.
type pageCache struct {
	pages
	locked   pageSpan
	unlocked chan struct{}

	dropping sync.Mutex
	dropped  []pageSpan
}

func newPageCache(locked pageSpan) *pageCache {
	c := &pageCache{locked: locked, unlocked: make(chan struct{})}
	c.was, c.buffered.on = map[page][]byte{}, true
	c.drop = func(ino uint64, off, n int64) {
		s := pageSpan{rfs.InodeID(ino), off, n}
		if s.meets(c.locked) {
			<-c.unlocked
		}
		c.dropping.Lock()
		defer c.dropping.Unlock()
		c.dropped = append(c.dropped, s)
	}
	return c
}

func TestWhichPagesABufferedWriteDrops(t *testing.T) {
	size := int64(unix.Getpagesize())
	for name, c := range map[string]struct {
		end                        int64 // the write begins in the first page
		shared, saved, old, reread bool  // the last three are about the third page
		want                       int64 // pages
	}{
		"alone":                  {end: 2*size + 1},
		"alone beside a READ":    {end: 2*size + 1, reread: true, want: 3},
		"alone after a READ":     {end: 2 * size, old: true, want: 2},
		"up to the end of pages": {end: 3 * size, shared: true, want: 3},
		"the end of one page":    {end: size, shared: true},
		"into an empty page":     {end: 2*size + 1, shared: true, want: 2},
		"into a cached page":     {end: 2*size + 1, shared: true, saved: true, want: 2},
		"after a READ":           {end: 2*size + 1, shared: true, saved: true, old: true, want: 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			k, data, saved := newPageCache(pageSpan{}), slices.Repeat([]byte{1}, int(c.end-10)), make([]byte, pageSize)
			var read atomic.Bool
			if read.Store(c.old); c.saved {
				k.was[page{7, 2 * size}] = saved
			}
			k.buffered.compare = func(_ rfs.InodeID, _ int64, data []byte) (int, bool) { return len(data), c.old }
			_, err := k.writeBuffered(t.Context(), 10, data, bufferedFile{ino: 7, read: &read, isShared: func() bool { return c.shared }}, func() (int, error) {
				if c.reread {
					k.buffered.endMove(k.buffered.beginMove(pageSpan{7, 2 * size, size}))
				}
				return len(data), nil
			})
			if want := []pageSpan{{7, 0, c.want * size}}[:min(c.want, 1)]; err != nil || !slices.Equal(k.dropped, want) {
				t.Errorf("%s: dropped %v, want %v: %v", name, k.dropped, want, err)
			}
			if (saved[0] == 1) != (c.saved && !c.old) || saved[1] != 0 {
				t.Errorf("%s: the saved page begins with %v", name, saved[:2])
			}
		})
	}
}

// The write waits for another client, whose own write waits for the drop.
func TestDropsGoAroundTheLockedPageOfAWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		size := int64(unix.Getpagesize())
		k := newPageCache(pageSpan{7, size, size})
		defer close(k.unlocked)
		_, err := k.writeBuffered(t.Context(), size, []byte{1}, bufferedFile{ino: 7, read: new(atomic.Bool), isShared: func() bool { return true }}, func() (int, error) {
			k.upgrades.dropAround(pageSpan{7, 0, 4 * size}, k.dropAll)
			return 1, nil
		})
		if want := []pageSpan{{7, 0, size}, {7, 2 * size, 2 * size}}; err != nil || !slices.Equal(k.dropped, want) {
			t.Errorf("dropped %v, want %v: %v", k.dropped, want, err)
		}
	})
}
