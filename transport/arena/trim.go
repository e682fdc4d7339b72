package arena

import (
	"errors"
	"slices"
)

// Trim unmaps chunks that had no buffer in use since the last call, as long as keep bytes stay mapped. Chunks that a
// device may have registered stay.
func (a *Arena) Trim(keep int64) error {
	var errs []error
	for _, c := range a.removeIdle(keep) {
		errs = append(errs, unmap(c.mem))
	}
	return errors.Join(errs...)
}

// removeIdle removes and returns the chunks that Trim should unmap, newest first.
func (a *Arena) removeIdle(keep int64) (idle []*chunk) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.lockPools()
	defer a.unlockPools()
	empty := map[*chunk]int{}
	for _, p := range a.pools {
		for _, b := range p.empty {
			empty[b.chunk] += blockSize
		}
	}
	for i, c := range slices.Backward(a.chunks) {
		n, busy := int64(len(c.mem)), empty[c] < len(c.mem)
		if !busy && !c.used && !c.pinned && a.mapped-n >= keep {
			a.chunks = slices.Delete(a.chunks, i, i+1)
			c.pool.empty = slices.DeleteFunc(c.pool.empty, func(b *block) bool { return b.chunk == c })
			a.mapped -= n
			if c.huge {
				a.stats.HugeBytes -= n
			}
			idle = append(idle, c)
		}
		c.used = busy
	}
	return idle
}
