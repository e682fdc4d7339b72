package cache

import (
	"sync"
	"sync/atomic"
	"time"

	"rfs/client/internal/stripebuf"
)

// A Buffer holds the bytes of one stripe that are not on the targets yet. The file's lock guards it until its write
// begins. From then on its bytes do not change, and may be read without the lock.
type Buffer struct {
	stripebuf.Buffer
	Passed bool // for the owner: other clients have the rest of the stripe, and write it now

	file   *File
	serial uint64 // the file's buffers are numbered
	pins   int    // one until its write has landed, and one for each read under way (Pins)
	listed bool   // it has had dirty bytes

	// The file's lock guards these always.
	mustKeep    bool   // a write that put bytes here has returned: refused bytes must be kept
	waiters     int    // writes that wait for the next try
	tries       int    // tries to write the buffer that have ended
	err         error  // of the last try
	lastTry     uint64 // number of the last try, among all tries of the file
	lastRefused uint64 // number of the last refused try; 0: none. The buffer is kept since then
	resting     bool   // the buffer is kept, and no try is under way
	copying     bool   // a write copies into the buffer without the lock
	inOrder     bool   // a stream began it at its first byte
	raised      int64  // its bytes of Memory.Streams
	turn        int64  // the bytes of its turn

	apart atomic.Bool // raised or turn covers all its memory: it is not evicted for other writers

	// Guarded by the dirty list's mu.
	dirtySince   time.Time // when the first byte became dirty
	queued       bool      // this buffer is written as soon as the stripe's write under way, or the copy, has ended
	delayed      uint64    // for stripeio.Object.Delayed
	older, newer *Buffer
}

var buffers = sync.Pool{New: func() any { return new(Buffer) }}

func (f *File) newBuffer(stripe uint32) *Buffer {
	b := buffers.Get().(*Buffer)
	f.lastSerial++
	*b = Buffer{file: f, Buffer: b.Buffer, serial: f.lastSerial}
	b.Reuse(f.layout, stripe)
	return b
}

// Keep notes that a write with bytes in b has returned, so that b must be kept if the targets refuse it.
func (b *Buffer) Keep() { b.mustKeep = true }

// Awaited reports whether a write waits for b.
func (b *Buffer) Awaited() bool { return b.waiters > 0 }

// unpin releases b's memory when nobody else has it pinned.
func (b *Buffer) unpin() {
	if b.pins--; b.pins > 0 {
		return
	}
	b.Release()
	b.reuse()
}

// leave ends the wait of a write for b.
func (b *Buffer) leave() {
	b.waiters--
	b.reuse()
}

// reuse puts b into the pool of buffers when nobody needs it any more.
func (b *Buffer) reuse() {
	if b.pins == 0 && b.waiters == 0 {
		b.file = nil
		buffers.Put(b)
	}
}
