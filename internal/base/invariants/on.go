//go:build invariants || race

package invariants

import "sync"

// Enabled is true: the costly checks run.
const Enabled = true

// A Pool replaces sync.Pool for large buffers, and never drops one. Under the race detector sync.Pool drops a quarter
// of its items, and allocating 1 MiB costs more than the request that uses the buffer.
type Pool struct {
	New func() any

	mu   sync.Mutex
	free []any
}

// Get returns the buffer that was put last, or a new one.
func (p *Pool) Get() (x any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.free) - 1
	if last < 0 {
		return p.New()
	}
	x, p.free = p.free[last], p.free[:last]
	return x
}

// Put keeps a buffer for a later Get.
func (p *Pool) Put(x any) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.free = append(p.free, x)
}
