// Package arena provides the memory for payload: mapped, on huge pages
// where the system has them, and never on the Go heap. A process has one arena, so
// that an RDMA device registers each chunk of it once.
//
//	arena  = chunks, mapped one at a time up to Config.Bytes; Trim unmaps idle ones
//	chunk  = 16 MiB: blocks of 4 MiB
//	block  = free, or cut into buffers of one size class (4 KiB, 8 KiB ... 4 MiB);
//	         it is free again when its last buffer is
//
// Users that must not starve each other (a client's write-back, a server's pulls)
// get buffers from budgets of their own, whose sum stays within the arena. A Part has chunks of its own.
package arena

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"

	"rfs/internal/base/invariants"
	"rfs/internal/host"
	"rfs/transport"
)

// Size classes in bytes.
const (
	MinClass = 4 << 10
	MaxClass = 4 << 20

	blockSize = MaxClass
	chunkSize = 4 * blockSize
	classes   = 11 // 4 KiB << 10 = 4 MiB
	poison    = 0xdb
)

// ErrTooBig is returned for a buffer that is larger than the largest class or the budget.
var ErrTooBig = errors.New("arena: buffer larger than its limit")

// Config configures an arena.
type Config struct {
	// Bytes bounds the memory that the arena maps, rounded up to a multiple of 4 MiB.
	// Default: 256 MiB.
	Bytes int64
	// NoHugePages keeps the arena on base pages.
	NoHugePages bool
}

// Arena is a process's payload memory. Its methods may be called from any goroutine.
type Arena struct {
	huge bool
	root *Budget

	mu           sync.Mutex // guards all below, and the fields of blocks and budgets
	limit        int64
	mapped       int64
	node         host.NUMANode
	parts        []*Arena // their locks come after mu
	chunks       []*chunk
	empty        []*block             // blocks without a buffer in use
	partial      [classes][]*block    // partly used blocks; the last, still cache-warm, is used next
	waiting      map[*Budget]struct{} // budgets with waiters
	order        []*Budget            // all budgets, served in turn
	turn         int
	spareWaiters *waiter
	stats        Stats
}

type chunk struct {
	mem  []byte
	huge bool
	used bool // it had a buffer in use since the last Trim
	// pinned says that Chunks has handed the memory out for registration. It must stay mapped, because the device
	// would not notice an unmap.
	pinned bool
}

// block is 4 MiB of a chunk.
type block struct {
	chunk *chunk
	mem   []byte
	class int
	at    int   // index in Arena.partial, while the block is listed there
	bufs  []buf // one for each buffer of the class; kept while the block is empty
	free  []uint16
	cuts  [classes][]buf // cached bufs for each class that the block has been cut into
}

// buf is a transport.Buf.
type buf struct {
	a      *Arena
	blk    *block
	budget *Budget
	mem    []byte // its full memory, as long as its size class
	idx    uint16
	unused bool // its memory was never handed out, and has no poison yet
	n      int
	refs   atomic.Int32
}

// Stats counts an arena's memory.
type Stats struct {
	Limit, Mapped, HugeBytes int64
	Used                     int64 // bytes of buffers in use, rounded up to their classes
	Buffers                  int64 // in use
	Waits                    int64 // Gets that had to wait
}

// New returns an arena and maps its first chunk.
func New(cfg Config) (*Arena, error) {
	if cfg.Bytes < 0 {
		return nil, fmt.Errorf("arena: a limit of %d bytes: want 0 (the default) or more", cfg.Bytes)
	}
	if cfg.Bytes == 0 {
		cfg.Bytes = 256 << 20
	}
	a := newUnmapped((cfg.Bytes+blockSize-1)/blockSize*blockSize, !cfg.NoHugePages)
	a.mu.Lock()
	defer a.mu.Unlock()
	if err := a.grow(false); err != nil {
		return nil, err
	}
	return a, nil
}

func newUnmapped(limit int64, huge bool) *Arena {
	a := &Arena{huge: huge, limit: limit, node: host.AnyNode, waiting: map[*Budget]struct{}{}}
	a.root = a.Budget(limit)
	return a
}

// Get returns a buffer of n bytes, not zeroed, with one owner. It waits until memory
// is free or ctx ends. Callers are served in the order in which they came.
func (a *Arena) Get(ctx context.Context, n int) (transport.Buf, error) { return a.root.Get(ctx, n) }

// TryGet is like Get, but does not wait: it reports false when no memory is free.
func (a *Arena) TryGet(n int) (transport.Buf, bool) { return a.root.TryGet(n) }

// Budget returns a share of the arena of at most bytes. Budgets whose sum is within
// Config.Bytes do not wait for each other's memory, except that each size class in
// use occupies whole blocks of 4 MiB.
func (a *Arena) Budget(bytes int64) *Budget {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := &Budget{a: a, limit: bytes}
	a.order = append(a.order, b)
	return b
}

// Stats returns the current counts.
func (a *Arena) Stats() Stats {
	a.mu.Lock()
	defer a.mu.Unlock()
	s := a.stats
	s.Limit, s.Mapped = a.limit, a.mapped
	for _, p := range a.parts {
		s.add(p.Stats())
	}
	return s
}

// Chunks calls f with each mapped chunk, for a device to register. These stay mapped until Close.
func (a *Arena) Chunks(f func(mem []byte)) {
	for _, c := range a.pinChunks() {
		f(c.mem)
	}
}

// Close unmaps the arena. It fails while a buffer is in use, whose memory then stays mapped.
func (a *Arena) Close() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.stats.Buffers != 0 {
		return fmt.Errorf("arena: close with %d buffers in use", a.stats.Buffers)
	}
	for _, p := range a.parts {
		if err := p.Close(); err != nil {
			return err
		}
	}
	var errs []error
	for _, c := range a.chunks {
		errs = append(errs, unmap(c.mem))
	}
	a.chunks, a.empty, a.mapped, a.limit = nil, nil, 0, 0
	clear(a.partial[:])
	return errors.Join(errs...)
}

// classOf returns the smallest class for n bytes, and its size.
func classOf(n int) (class, size int) {
	if n <= MinClass {
		return 0, MinClass
	}
	class = bits.Len(uint(n-1)) - 12
	return class, MinClass << class
}

// allocate returns a buffer of the class, or nil if no memory is free. a.mu is held.
func (a *Arena) allocate(b *Budget, class, n int) (*buf, error) {
	size := MinClass << class
	if !b.fits(int64(size)) {
		return nil, nil
	}
	if len(a.partial[class]) == 0 {
		if len(a.empty) == 0 {
			if a.mapped >= a.limit {
				return nil, nil
			}
			if err := a.grow(true); err != nil {
				return nil, err
			}
		}
		blk := a.takeEmpty(class)
		blk.cut(a, class)
		a.push(blk)
	}
	blk := a.partial[class][len(a.partial[class])-1]
	last := len(blk.free) - 1
	x := &blk.bufs[blk.free[last]]
	blk.free = blk.free[:last]
	if last == 0 {
		a.drop(blk)
	}
	x.budget, x.n = b, n
	x.refs.Store(1)
	b.charge(int64(size))
	a.stats.Used += int64(size)
	a.stats.Buffers++
	return x, nil
}

// takeEmpty removes and returns the most recently emptied block, so that the others stay idle and can be trimmed. It
// prefers a block that is already cut for this class, which saves time. a.mu is held.
func (a *Arena) takeEmpty(class int) *block {
	at := len(a.empty) - 1
	for i, b := range slices.Backward(a.empty) {
		if b.class == class {
			at = i
			break
		}
	}
	blk := a.empty[at]
	a.empty = slices.Delete(a.empty, at, at+1)
	blk.chunk.used = true
	return blk
}

// reclaim frees the memory of x and serves waiters. a.mu is held.
func (a *Arena) reclaim(x *buf) {
	blk, size := x.blk, int64(len(x.mem))
	x.budget.charge(-size)
	a.stats.Used -= size
	a.stats.Buffers--
	if len(blk.free) > 0 {
		a.drop(blk)
	}
	if blk.free = append(blk.free, x.idx); len(blk.free) < len(blk.bufs) {
		a.push(blk)
	} else {
		a.empty = append(a.empty, blk)
	}
	a.serveWaiters()
}

// push puts a block at the end of partial. a.mu is held.
func (a *Arena) push(blk *block) {
	blk.at = len(a.partial[blk.class])
	a.partial[blk.class] = append(a.partial[blk.class], blk)
}

// drop removes a block from a.partial, and moves the last block of the list into its place. a.mu is held.
func (a *Arena) drop(blk *block) {
	all := a.partial[blk.class]
	last := all[len(all)-1]
	all[blk.at], last.at = last, blk.at
	a.partial[blk.class] = all[:len(all)-1]
}

// grow maps the next chunk. a.mu is held meanwhile, because other callers would have to
// wait for the chunk too.
func (a *Arena) grow(hurry bool) error {
	n := min(chunkSize, a.limit-a.mapped)
	mem, huge, err := mapMemory(int(n), a.huge, hurry)
	if err != nil {
		return fmt.Errorf("arena: map %d bytes beyond %d: %w: lower the arena's limit (%d) or give the process more memory", n, a.mapped, err, a.limit)
	}
	a.node.Place(mem)
	c := &chunk{mem: mem, huge: huge}
	a.chunks = append(a.chunks, c)
	a.mapped += n
	if huge {
		a.stats.HugeBytes += n
	}
	for off := n - blockSize; off >= 0; off -= blockSize {
		a.empty = append(a.empty, &block{chunk: c, mem: mem[off : off+blockSize : off+blockSize], class: -1})
	}
	return nil
}

// cut divides a free block into buffers of the class.
func (blk *block) cut(a *Arena, class int) {
	if blk.class == class {
		return // it is still cut, and all its buffers are free
	}
	size := MinClass << class
	n := blockSize / size
	fresh, unused := blk.cuts[class] == nil, blk.class < 0
	if fresh {
		blk.cuts[class] = make([]buf, n)
	}
	blk.class, blk.bufs, blk.free = class, blk.cuts[class], blk.free[:0]
	for i := n - 1; i >= 0; i-- {
		x := &blk.bufs[i] // existing bufs are not touched, to avoid cache misses
		if fresh {
			x.a, x.blk, x.idx = a, blk, uint16(i)
			x.mem = blk.mem[i*size : (i+1)*size : (i+1)*size]
		}
		blk.free = append(blk.free, uint16(i))
		if invariants.Enabled {
			if x.unused = unused; !unused {
				fill(x.mem, poison)
			}
		}
	}
}

func (x *buf) Bytes() []byte { return x.mem[:x.n:x.n] }

func (x *buf) Retain() {
	if x.refs.Add(1) <= 1 {
		panic("arena: retain of a released buffer")
	}
}

// Release drops a reference. The last Release frees the memory.
func (x *buf) Release() {
	switch refs := x.refs.Add(-1); {
	case refs > 0:
		return
	case refs < 0:
		panic("arena: buffer released twice")
	}
	if invariants.Enabled {
		fill(x.mem, poison)
	}
	x.a.mu.Lock()
	x.a.reclaim(x)
	x.a.mu.Unlock()
}

func fill(b []byte, v byte) {
	b[0] = v
	for n := 1; n < len(b); n *= 2 {
		copy(b[n:], b[:n])
	}
}

// checkPoison panics if a buffer was written after it was released. It poisons a buffer that has never been used.
func (x *buf) checkPoison() {
	if x.unused {
		x.unused = false
		fill(x.mem, poison)
		return
	}
	for off := 0; off < len(x.mem); off += MinClass {
		if bytes.Count(x.mem[off:off+MinClass], []byte{poison}) != MinClass {
			panic(fmt.Sprintf("arena: a free buffer of %d bytes was written after its release, near byte %d", len(x.mem), off))
		}
	}
}
