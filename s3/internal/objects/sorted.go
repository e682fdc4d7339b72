package objects

import (
	"context"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/raftmeta/attr"
)

// sortedNames caches the sorted names of large directories. The metadata service returns names in hash order, so a
// listing must read them all before its first page.
type sortedNames struct {
	mu   sync.Mutex // guards dirs, and the fields used and count of each sortedDir
	dirs map[rfs.InodeID]*sortedDir
}

type sortedDir struct {
	used  time.Time
	count int

	mu       sync.Mutex // held while the names are read
	names    []string   // replaced, but never modified in place
	of       dirVersion
	listings []uint64 // the listings that began before names was last read or revalidated
}

// A dirVersion differs after each change of a directory's names.
type dirVersion struct {
	change             uint64
	size, mtime, ctime int64
}

const (
	// maxSorted limits the number of cached names, not counting the most recently listed directory. Each name takes
	// about 50 bytes.
	maxSorted = 4 << 20
	// sortedTime is how long names are kept after their last use.
	sortedTime = 5 * time.Minute
	// maxListings bounds the listings that a directory remembers.
	maxListings = 4096
)

// sortedNames returns a directory's names in key order (see sortName). It includes every name that has existed since
// the listing began.
func (s *Store) sortedNames(ctx context.Context, dir rfs.InodeID, listing uint64) ([]string, error) {
	d := s.sorted.get(dir)
	d.mu.Lock()
	defer d.mu.Unlock()
	if slices.Contains(d.listings, listing) {
		return d.names, nil
	}
	// This listing makes a client with a delegation report its changes.
	if _, _, err := s.FS.ReadDir(ctx, dir, 0, 1, false); err != nil {
		return nil, err
	}
	a, err := s.FS.Getattr(ctx, dir)
	if err != nil {
		return nil, err
	}
	if now := (dirVersion{a.Change, a.Size, a.Mtime, a.Ctime}); d.names == nil || d.of != now {
		names := make([]string, 0, a.Size)
		if err := s.each(ctx, dir, false, func(e *attr.DirEntry) bool { names = append(names, sortName(e)); return true }); err != nil {
			return nil, err
		}
		slices.Sort(names)
		d.names, d.of = names, now
		s.sorted.trim(d, len(names))
	}
	d.listings = append(d.listings[max(len(d.listings)+1-maxListings, 0):], listing)
	return d.names, nil
}

func (c *sortedNames) get(dir rfs.InodeID) *sortedDir {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.dirs == nil {
		c.dirs = map[rfs.InodeID]*sortedDir{}
	}
	if c.dirs[dir] == nil {
		c.dirs[dir] = new(sortedDir)
	}
	c.dirs[dir].used = time.Now()
	return c.dirs[dir]
}

// trim records that keep has count names. It evicts other directories, least recently used first, while they exceed
// maxSorted or are older than sortedTime.
func (c *sortedNames) trim(keep *sortedDir, count int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	keep.count = count
	for {
		oldest, sum := rfs.InodeID(0), 0
		for dir, d := range c.dirs {
			if d != keep {
				if sum += d.count; oldest == 0 || d.used.Before(c.dirs[oldest].used) {
					oldest = dir
				}
			}
		}
		if oldest == 0 || sum <= maxSorted && time.Since(c.dirs[oldest].used) < sortedTime {
			return
		}
		delete(c.dirs, oldest)
	}
}
