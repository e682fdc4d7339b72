package mount

import (
	"maps"
	"slices"
	"sync"
)

// handles gives each open file or directory the number by which the kernel names it. The zero value is ready.
type handles[T any] struct {
	mu   sync.RWMutex
	all  map[uint64]T // guarded by mu
	last uint64
}

func (h *handles[T]) add(v T) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.last++
	h.putLocked(h.last, v)
	return h.last
}

// put adds a handle that a predecessor has given its number.
func (h *handles[T]) put(id uint64, v T) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.putLocked(id, v)
}

func (h *handles[T]) putLocked(id uint64, v T) {
	if h.all == nil {
		h.all = map[uint64]T{}
	}
	h.all[id] = v
}

func (h *handles[T]) get(id uint64) (T, bool) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	v, ok := h.all[id]
	return v, ok
}

// list returns all handles by their numbers.
func (h *handles[T]) list() map[uint64]T {
	h.mu.RLock()
	defer h.mu.RUnlock()
	return maps.Clone(h.all)
}

// find returns any handle that matches.
func (h *handles[T]) find(matches func(T) bool) (none T, ok bool) {
	h.mu.RLock()
	defer h.mu.RUnlock()
	for _, v := range h.all {
		if matches(v) {
			return v, true
		}
	}
	return none, false
}

func (h *handles[T]) remove(id uint64) (T, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	v, ok := h.all[id]
	delete(h.all, id)
	return v, ok
}

func (h *handles[T]) removeAll() []T {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := slices.Collect(maps.Values(h.all))
	clear(h.all)
	return all
}
