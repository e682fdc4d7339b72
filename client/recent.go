package client

import (
	"context"
	"sync"

	"rfs"
	"rfs/client/internal/cache"
	"rfs/internal/zerocopy"
)

// shortRead is the longest read whose bytes the client remembers.
const shortRead = 64 << 10

// wholeBlocks has room for the blocks of a short read.
type wholeBlocks [shortRead + rfs.BlockSize]byte

var blockBuffers = sync.Pool{New: func() any { return new(wholeBlocks) }}

// remembers reports whether the client keeps the bytes of a read of n bytes.
func (f *File) remembers(n int) bool {
	return n <= shortRead && f.flags&(OpenReadFirst|OpenWrite|OpenDirect) == OpenReadFirst|OpenWrite
}

// readRecent is fetch through the blocks that the client remembers under its lease.
func (f *File) readRecent(ctx context.Context, p []byte, off, size int64, to zerocopy.Dest) error {
	ino, alive := f.ino, f.ino.fs.leaseHolds()
	ino.mu.Lock()
	since, cached := ino.buffers.Stamp(), alive && ino.cached() && size == ino.size.now
	hit := cached && ino.buffers.ReadRecent(p, off)
	ino.mu.Unlock()
	switch {
	case hit:
		return nil
	case !cached:
		return f.fetch(ctx, p, off, size, to)
	}
	buf := blockBuffers.Get().(*wholeBlocks) // a program may change p at any time
	defer blockBuffers.Put(buf)
	x := cache.Blocks(off, len(p))
	whole := buf[:min(x.End, size)-x.Off]
	if err := f.fetch(ctx, whole, x.Off, size, zerocopy.Dest{}); err != nil {
		return err
	}
	copy(p, whole[off-x.Off:])
	ino.mu.Lock()
	defer ino.mu.Unlock()
	ino.buffers.Remember(since, whole, x.Off)
	return nil
}
