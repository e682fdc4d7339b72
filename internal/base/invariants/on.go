//go:build invariants || race

package invariants

import "sync"

// Enabled is true: the costly checks run.
const Enabled = true

// A Pool is a sync.Pool for large buffers. This one keeps them all: under the race detector sync.Pool drops every
// fourth, and a new buffer of 1 MiB costs more than the request that uses it.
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
