package diskcache

import (
	"math/bits"
	"sync"
	"sync/atomic"
)

// A Buffer is reference-counted memory for the bytes of a piece. It implements zerocopy.Buf.
type Buffer struct {
	mem  []byte // page-aligned
	pool *sync.Pool
	refs atomic.Int32
}

const (
	// headroom is the extra memory in a buffer. It holds the checksums, and lets the data start at any offset in a
	// page.
	headroom = 2 * blockSize
	// leastBuffer is the smallest buffer. It is large enough that Go's allocator aligns it to a page.
	leastBuffer = 32 << 10
)

// pools holds free buffers by size class. The sizes double from leastBuffer up to MaxPiece.
var pools [6]sync.Pool

// newBuffer returns a buffer with n bytes and headroom.
func newBuffer(n int) *Buffer {
	class := bits.Len(uint(n-1) / leastBuffer)
	b, ok := pools[class].Get().(*Buffer)
	if !ok {
		b = &Buffer{mem: make([]byte, leastBuffer<<class+headroom), pool: &pools[class]}
	}
	b.refs.Store(1)
	return b
}

// Retain adds a reference.
func (b *Buffer) Retain() { b.refs.Add(1) }

// Release drops a reference. The last one returns the buffer to its pool.
func (b *Buffer) Release() {
	if b.refs.Add(-1) == 0 {
		b.pool.Put(b)
	}
}
