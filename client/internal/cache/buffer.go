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
	Passed  bool // set by the Owner: other clients are writing the rest of the stripe now
	Flushes bool // see File.AskFlush

	file   *File
	serial uint64 // sequence number among the file's buffers
	pins   int    // refcount: one until the write has landed, plus one for each read under way (Pins)
	listed bool   // the buffer has received bytes and was added to the dirty list

	// The file's lock guards these fields, even after the write has begun.
	mustKeep    bool   // a write to this buffer has returned, so its bytes must be kept if they are refused
	waiters     int    // writes that wait for the next attempt
	tries       int    // finished attempts to write the buffer
	err         error  // result of the last attempt
	lastTry     uint64 // number of the last attempt, counted over the whole file
	lastRefused uint64 // number of the last attempt after which the buffer was kept as refused, or 0
	resting     bool   // the buffer was refused and kept, and no retry is under way
	discarded   bool   // the file was closed during an attempt
	copying     bool   // a write copies into the buffer without the lock
	inOrder     bool   // a sequential writer started the buffer at its first byte
	raised      int64  // bytes acquired from Memory.Streams
	turn        int64  // bytes acquired through a turn (turns.go)

	apart atomic.Bool // raised or turn covers all its memory: it is not evicted for other writers

	// Guarded by the dirty list's mu.
	dirtySince   time.Time // when the first byte became dirty
	queued       bool      // launch the buffer as soon as the stripe's write in flight, or the copy, has ended
	delayed      uint64    // cached result of stripeio.Object.Delayed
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

// leave records that a write has stopped waiting for b.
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
