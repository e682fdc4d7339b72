package state

import (
	"context"
	"encoding/binary"

	"rfs"
	"rfs/raftmeta/internal/bloom"
)

// freePlaces knows for some directories which places for entries are surely free, so that new names need not be searched for in the store. These are the
// directories that were empty when a name was made, and large ones in which many are made (Machine.FindPlaces).
type freePlaces struct {
	dirs  map[rfs.InodeID]struct{}
	taken *bloom.Set // places of all entries that the directories have had

	misses map[rfs.InodeID]int64 // by other directories, how many names were made
	wanted rfs.InodeID           // one of them that is worth a search
	coming rfs.InodeID           // one that is being searched
}

const (
	// maxPlaces bounds the places in taken, which take 21 MB. If there are more, freePlaces begins anew.
	maxPlaces = 1 << 24
	// maxDirs bounds the directories.
	maxDirs = 1 << 16
	// leastMisses, or a missesToFind-th of its names, have to be made in a directory before it is searched. That costs a microsecond a name.
	leastMisses, missesToFind = 1000, 64
)

func placeHash(dir rfs.InodeID, cookie uint64) uint64 { return uint64(dir)*0x9e3779b97f4a7c15 ^ cookie }

func (f *freePlaces) has(dir rfs.InodeID, cookie uint64) bool {
	_, known := f.dirs[dir]
	return known && f.taken.Lacks(placeHash(dir, cookie))
}

// take notes an entry.
func (f *freePlaces) take(dir rfs.InodeID, cookie uint64) {
	if _, known := f.dirs[dir]; !known && f.coming != dir {
		return
	}
	if f.taken.Add(placeHash(dir, cookie)); f.taken.Room() > maxPlaces {
		f.begin()
	}
}

func (f *freePlaces) begin() {
	*f = freePlaces{dirs: map[rfs.InodeID]struct{}{}, taken: bloom.New(1 << 16), misses: map[rfs.InodeID]int64{}}
}

// add adds an empty directory.
func (f *freePlaces) add(dir rfs.InodeID) {
	if f.dirs == nil || len(f.dirs) >= maxDirs {
		f.begin()
	}
	f.dirs[dir] = struct{}{}
}

// miss notes that a name is made in a directory that is not empty.
func (f *freePlaces) miss(d *Inode) {
	if _, known := f.dirs[d.Inode]; known || d.Size > maxPlaces/2 {
		return
	}
	if f.dirs == nil || len(f.misses) >= maxDirs {
		f.begin()
	}
	if f.misses[d.Inode]++; f.misses[d.Inode] > max(leastMisses, d.Size/missesToFind) {
		delete(f.misses, d.Inode)
		f.wanted = d.Inode
	}
}

// WantsPlaces returns a directory for FindPlaces, or 0.
func (st *store) WantsPlaces() (dir rfs.InodeID) {
	h := st.cache
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.free.coming == 0 {
		dir, h.free.wanted = h.free.wanted, 0
		h.free.coming = dir // from now on take notes its new entries
	}
	return dir
}

// FindPlaces reads all entries of a directory, so that new names there need no search any more. Commands are applied meanwhile.
func (st *store) FindPlaces(ctx context.Context, dir rfs.InodeID) error {
	st.mu.RLock()
	h, half, snap := st.cache, st.half, st.db.NewSnapshot()
	h.mu.Lock()
	taken := h.free.taken
	h.mu.Unlock()
	st.mu.RUnlock()
	defer snap.Close()
	goesOn := func() bool { return h.free.coming == dir && h.free.taken == taken } // else freePlaces has begun anew
	err := reader{r: snap, half: half}.scan(keyOf(half, kEntry).ino(dir), nil, func(k, _ []byte) (bool, error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.free.take(dir, binary.BigEndian.Uint64(k[8:]))
		return goesOn(), ctx.Err()
	})
	h.mu.Lock()
	defer h.mu.Unlock()
	if goesOn() {
		if h.free.coming = 0; err == nil {
			h.free.dirs[dir] = struct{}{}
		}
	}
	return err
}
