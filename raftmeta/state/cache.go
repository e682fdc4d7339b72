package state

import (
	"encoding/binary"
	"sync"

	"rfs"
)

// cache holds recently used inodes, entries, packs and hashes, including negative entries, so that commands and
// queries need not search the store. Its values include the changes of the batch that is being applied. Callers hold
// store.mu. A nil cache stores nothing.
//
// There are two generations, and a hit moves an entry to the young generation. When the young generation is full, it
// replaces the old generation, which is dropped.
type cache struct {
	mu         sync.Mutex // serializes readers, which hold store.mu only for reading
	young, old map[string][]byte
	size       int // the bytes in young

	free freeCookies
}

// cacheBytes bounds a generation.
const cacheBytes = 8 << 20

func (h *cache) get(k key) (v []byte, ok bool) {
	if h == nil {
		return nil, false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if v, ok = h.young[string(k)]; ok {
		return v, true
	}
	if v, ok = h.old[string(k)]; ok {
		h.add(k, v)
		return v, true
	}
	return nil, k[1] == kEntry && h.free.has(entryOf(k))
}

// entryOf returns the directory and the cookie in the key of an entry.
func entryOf(k key) (rfs.InodeID, uint64) {
	return inoAt(k[2:]), binary.BigEndian.Uint64(k[10:])
}

// noteMaking notes that a name is about to be made in a directory.
func (h *cache) noteMaking(d *Inode) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if d.Size == 0 {
		h.free.add(d.Inode)
	} else {
		h.free.miss(d)
	}
}

// put caches the value of a key. A nil value records that the key does not exist.
func (h *cache) put(k key, v []byte) {
	if h == nil || k[1] != kInode && k[1] != kEntry && k[1] != kPack && k[1] != kHash {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if k[1] == kEntry && v != nil {
		h.free.markTaken(entryOf(k))
	}
	h.add(k, v)
}

func (h *cache) add(k key, v []byte) {
	if h.size > cacheBytes || h.young == nil {
		h.young, h.old, h.size = map[string][]byte{}, h.young, 0
	}
	h.young[string(k)] = v
	h.size += len(k) + len(v) + 64
}

func (h *cache) merge(found *cache) {
	for k, v := range found.young {
		h.put(key(k), v)
	}
}
