package arena

import (
	"slices"
	"sync"

	"golang.org/x/sys/cpu"

	"rfs/internal/host"
)

// A pool has the blocks of the chunks that lie on one NUMA node.
type pool struct {
	node host.NUMANode
	_    cpu.CacheLinePad // all nodes read the field above

	mu            sync.Mutex        // guards all below
	empty         []*block          // blocks without a buffer in use
	partial       [classes][]*block // partly used blocks; the last, still cache-warm, is used next
	used, buffers int64             // as in Stats
	_             cpu.CacheLinePad
}

// SpreadOver gives each of the NUMA nodes its own chunks and lock. A buffer then comes from the node on which its
// caller runs, until the arena has reached its limit. SpreadOver must be called before the arena is used, and excludes
// PreferNode.
//
// Each further node may keep a partly used block of each size class. SpreadOver returns the bytes of these blocks,
// which the caller should leave out of its budgets. If they would be more than spare, it does nothing.
func (a *Arena) SpreadOver(nodes []int, spare int64) (taken int64) {
	taken = int64(len(nodes)-1) * classes * blockSize
	if len(nodes) < 2 || taken > spare {
		return 0
	}
	a.nodeOfCaller, a.pools[0].node = host.CurrentNode, host.NUMANode(nodes[0])
	for _, c := range a.chunks {
		a.pools[0].node.Place(c.mem)
	}
	for _, n := range nodes[1:] {
		a.pools = append(a.pools, &pool{node: host.NUMANode(n)})
	}
	return taken
}

// nearPool returns the pool of the caller's NUMA node, or the first one if that node has none.
func (a *Arena) nearPool() *pool {
	if len(a.pools) > 1 {
		node := a.nodeOfCaller()
		for _, p := range a.pools {
			if p.node == node {
				return p
			}
		}
	}
	return a.pools[0]
}

// lockPools stops all pools until unlockPools. a.mu is held.
func (a *Arena) lockPools() {
	for _, p := range a.pools {
		p.mu.Lock()
	}
}

func (a *Arena) unlockPools() {
	for _, p := range a.pools {
		p.mu.Unlock()
	}
}

// inUse counts the buffers in use. The pools are locked.
func (a *Arena) inUse() (bytes, buffers int64) {
	for _, p := range a.pools {
		bytes, buffers = bytes+p.used, buffers+p.buffers
	}
	return bytes, buffers
}

// add takes over the memory of a new chunk.
func (p *pool) add(c *chunk) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for off := len(c.mem) - blockSize; off >= 0; off -= blockSize {
		p.empty = append(p.empty, &block{chunk: c, mem: c.mem[off : off+blockSize : off+blockSize], class: -1})
	}
}

// take returns a buffer of n bytes that the caller has charged to b, or nil if the pool has none.
func (p *pool) take(b *Budget, n int) *buf {
	class, size := classOf(n)
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.partial[class]) == 0 {
		if len(p.empty) == 0 {
			return nil
		}
		blk := p.takeEmpty(class)
		blk.cut(class)
		p.push(blk)
	}
	blk := p.partial[class][len(p.partial[class])-1]
	last := len(blk.free) - 1
	x := &blk.bufs[blk.free[last]]
	blk.free = blk.free[:last]
	if last == 0 {
		p.drop(blk)
	}
	x.budget, x.n = b, n
	x.refs.Store(1)
	p.used += int64(size)
	p.buffers++
	return x
}

// takeEmpty removes and returns the most recently emptied block, so that the others stay idle and can be trimmed. It
// prefers a block that is already cut for this class, which saves time. p.mu is held.
func (p *pool) takeEmpty(class int) *block {
	at := len(p.empty) - 1
	for i, b := range slices.Backward(p.empty) {
		if b.class == class {
			at = i
			break
		}
	}
	blk := p.empty[at]
	p.empty = slices.Delete(p.empty, at, at+1)
	blk.chunk.used = true
	return blk
}

// put frees the memory of x.
func (p *pool) put(x *buf) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.used -= int64(len(x.mem))
	p.buffers--
	blk := x.blk
	if len(blk.free) > 0 {
		p.drop(blk)
	}
	if blk.free = append(blk.free, x.idx); len(blk.free) < len(blk.bufs) {
		p.push(blk)
	} else {
		p.empty = append(p.empty, blk)
	}
}

// push puts a block at the end of partial. p.mu is held.
func (p *pool) push(blk *block) {
	blk.at = len(p.partial[blk.class])
	p.partial[blk.class] = append(p.partial[blk.class], blk)
}

// drop removes a block from p.partial, and moves the last block of the list into its place. p.mu is held.
func (p *pool) drop(blk *block) {
	all := p.partial[blk.class]
	last := all[len(all)-1]
	all[blk.at], last.at = last, blk.at
	p.partial[blk.class] = all[:len(all)-1]
}
