package arena

import (
	"slices"

	"rfs/internal/host"
)

// Part moves bytes of a's limit, rounded down to blocks, to a new arena with chunks and a lock of its own. The new
// arena maps nothing until it is used. Chunks, Stats and Close of a include it. a must not have mapped the bytes yet.
func (a *Arena) Part(bytes int64) *Arena {
	p := newUnmapped(bytes/blockSize*blockSize, a.huge)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.limit -= p.limit
	a.parts = append(a.parts, p)
	return p
}

// PreferNode makes the chunks that a maps from now on lie on a NUMA node. -1 stands for any node.
func (a *Arena) PreferNode(node int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pools[0].node = host.NUMANode(node)
}

// pinChunks returns the chunks of a and its parts, and keeps Trim from unmapping them.
func (a *Arena) pinChunks() []*chunk {
	a.mu.Lock()
	defer a.mu.Unlock()
	chunks := slices.Clone(a.chunks)
	for _, c := range chunks {
		c.pinned = true
	}
	for _, p := range a.parts {
		chunks = append(chunks, p.pinChunks()...)
	}
	return chunks
}

func (s *Stats) add(o Stats) {
	s.Limit += o.Limit
	s.Mapped += o.Mapped
	s.HugeBytes += o.HugeBytes
	s.Used += o.Used
	s.Buffers += o.Buffers
	s.Waits += o.Waits
}
