package cache

import (
	"sync"

	"rfs"
	"rfs/client/internal/stripebuf"
)

// The client remembers the blocks of short reads that no kernel caches. One table serves all files. A file's blocks
// take consecutive slots from a hashed start, and replace whatever was there. A write also changes the cached
// blocks, and File.Invalidate invalidates all of the file's.

// recentSlots is the size of the table. A full table takes 32 MiB of heap.
const recentSlots = 8192

type recentBlocks [recentSlots]recentSlot

type recentSlot struct {
	mu    sync.Mutex // may be taken inside a file's lock
	key   blockKey
	bytes []byte // shorter than a block at the end of the file
}

type blockKey struct {
	file, gen uint64
	block     int64
}

// recent identifies a file in the table, and counts its writes.
type recent struct {
	id   uint64 // 0 until the first Stamp
	puts uint64 // writes since then
}

// A Stamp identifies the content of a file at one instant. The zero value matches no content.
type Stamp struct {
	recent
	gen uint64
}

// Stamp is called before a read whose bytes will be passed to Remember.
func (f *File) Stamp() Stamp {
	if f.refusedCount > 0 { // the read may see bytes that are lost later
		return Stamp{}
	}
	if f.recent.id == 0 {
		f.recent.id = f.cache.recentFiles.Add(1)
	}
	return Stamp{f.recent, f.gen.Load()}
}

// lockSlot locks and returns the slot for the block that contains off, along with the block's key.
func (f *File) lockSlot(off int64) (*recentSlot, blockKey) {
	key := blockKey{f.recent.id, f.gen.Load(), off / rfs.BlockSize}
	// Each lap around the table starts elsewhere. Otherwise strides of a power of two would share few slots.
	turn := key.file + uint64(key.block)/recentSlots<<20
	s := &f.cache.recent()[(turn*0x9e3779b97f4a7c15>>51+uint64(key.block))%recentSlots] // Fibonacci hashing
	s.mu.Lock()
	return s, key
}

// Remember caches p, unless the file has changed since the stamp. off must be block-aligned.
func (f *File) Remember(since Stamp, p []byte, off int64) {
	if since.id == 0 || since != f.Stamp() {
		return
	}
	for at := 0; at < len(p); at += rfs.BlockSize {
		s, key := f.lockSlot(off + int64(at))
		if s.bytes == nil {
			s.bytes = make([]byte, rfs.BlockSize)
		}
		s.key, s.bytes = key, s.bytes[:copy(s.bytes[:rfs.BlockSize], p[at:])]
		s.mu.Unlock()
	}
}

// ReadRecent reads p from cached blocks, and reports whether all of it was cached.
func (f *File) ReadRecent(p []byte, off int64) bool {
	for n := 1; len(p) > 0 && n > 0; p, off = p[n:], off+int64(n) {
		s, key := f.lockSlot(off)
		if n = 0; s.key == key {
			n = copy(p, s.bytes[min(int(off%rfs.BlockSize), len(s.bytes)):])
		}
		s.mu.Unlock()
	}
	return len(p) == 0
}

// updateRecent changes the cached blocks in one shard, after a write of n bytes at offset in of b's stripe.
func (f *File) updateRecent(b *Buffer, shard uint8, in int64, n int) {
	if f.recent.id == 0 {
		return
	}
	f.recent.puts++
	start := b.Start() + in
	stripebuf.EachPiece(f.layout, in, n, func(i uint8, _ uint32, at, n int) {
		for x := Blocks(start+int64(at), n); i == shard && x.Len() > 0; x.Off += rfs.BlockSize {
			s, key := f.lockSlot(x.Off)
			if s.key == key {
				b.Overlay(s.bytes, x.Off-b.Start())
			}
			s.mu.Unlock()
		}
	})
}
