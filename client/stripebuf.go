package client

import (
	"sync"
	"time"

	"rfs/client/internal/stripebuf"
)

// A stripeBuf holds the bytes of one stripe that are not on the targets yet.
// Its inode's mu guards it until its write begins; from then on nothing
// changes but pins, and the bytes may be read.
type stripeBuf struct {
	ino *inode
	stripebuf.Buffer
	serial uint64 // the inode's buffers are numbered
	pins   int    // one until its write has landed, and one of each reader that lays it over what it reads
	listed bool   // it has had dirty bytes
	passed bool   // other clients have the rest of the stripe, and write it now

	// The inode's mu guards these always.
	mustKeep    bool   // a write that put bytes here has returned: refused bytes must be kept
	waiters     int    // writes that wait for the next try
	tries       int    // tries to write the buffer that have ended
	err         error  // of the last try
	lastTry     uint64 // number of the last try, among all tries of the inode
	lastRefused uint64 // number of the last refused try; 0: none. The buffer is kept since then
	resting     bool   // the buffer is kept, and no try is under way

	// Guarded by the dirty list's mu.
	dirtySince   time.Time // when the first byte became dirty
	queued       bool      // this buffer is written as soon as the stripe's write under way has ended
	delayed      uint64    // for stripeio.Object.Delayed
	older, newer *stripeBuf
}

var stripeBufs = sync.Pool{New: func() any { return new(stripeBuf) }}

func newStripeBuf(ino *inode, stripe uint32) *stripeBuf {
	b := stripeBufs.Get().(*stripeBuf)
	ino.lastSerial++
	*b = stripeBuf{ino: ino, Buffer: b.Buffer, serial: ino.lastSerial}
	b.Reuse(ino.layout, stripe)
	return b
}

// unpin releases b's memory when nobody else has it pinned. mu is held.
func (b *stripeBuf) unpin() {
	if b.pins--; b.pins > 0 {
		return
	}
	b.Release()
	b.reuse()
}

// leave ends the wait of a write for b. mu is held.
func (b *stripeBuf) leave() {
	b.waiters--
	b.reuse()
}

// reuse puts b into the pool of buffers when nobody needs it any more.
func (b *stripeBuf) reuse() {
	if b.pins == 0 && b.waiters == 0 {
		b.ino = nil
		stripeBufs.Put(b)
	}
}
