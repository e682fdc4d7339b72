// Package crc computes the checksum of a block of a shard: CRC32C (Castagnoli, RFC
// 3720 appendix B.4) over the block's name and then its bytes,
//
//	inode 8 | stripe 4 | shard 4 | block 4 | the block's bytes, up to 4096     (little-endian)
//
// so that an intact block in the wrong place does not match either. The client
// computes the checksum, the target checks and stores it, and the reader checks it
// again. It is on the wire and on disk, so its definition never changes.
//
// A block is 4 KiB of shard space: block b of a shard has the bytes from b*4096
// on. If a write covers only a part of a block, the checksum is that of the covered
// bytes, under the same name.
package crc

import (
	"hash/crc32"

	"rfs"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Block returns the checksum of b, which are bytes of the given block of a shard.
func Block(inode rfs.InodeID, stripe uint32, shard uint8, block uint32, b []byte) uint32 {
	return Of(inode, stripe, shard).Block(block, b)
}

// A Shard is the checksum state after the inode, stripe and shard numbers, which all blocks of a shard have in
// common. Reusing it saves time.
type Shard uint32

// Of returns the Shard of (inode, stripe, shard).
func Of(inode rfs.InodeID, stripe uint32, shard uint8) Shard {
	c := name(^uint32(0), uint64(inode))
	return Shard(^name(c, uint64(stripe)|uint64(shard)<<32))
}

// Block returns the checksum of b, which are bytes of the given block of the shard.
func (s Shard) Block(block uint32, b []byte) uint32 {
	return crc32.Update(^s.begin(block), castagnoli, b)
}

// begin returns the inverted CRC of a block's name.
func (s Shard) begin(block uint32) uint32 {
	c := ^uint32(s) ^ block
	return tab[3][byte(c)] ^ tab[2][byte(c>>8)] ^ tab[1][byte(c>>16)] ^ tab[0][byte(c>>24)]
}

const threeBlocks = 3 * rfs.BlockSize

// nextThree returns the checksums of the first three blocks of b, and fetches the following ones into the cache.
//
// Payload that a device has written is usually in no cache. hash/crc32 reads a block at three places at once, which a
// processor's prefetcher follows badly, and so spends most of its time waiting for memory.
func (s Shard) nextThree(first uint32, b []byte) [3]uint32 {
	c := [3]uint32{s.begin(first), s.begin(first + 1), s.begin(first + 2)}
	three(&c, (*[threeBlocks]byte)(b), (*[threeBlocks]byte)(b[min(threeBlocks, len(b)-threeBlocks):]))
	return [3]uint32{^c[0], ^c[1], ^c[2]}
}

// Blocks sets sums[i] to the checksum of block first+i of the shard. b begins with the
// bytes of block first; the last block may be short.
func (s Shard) Blocks(sums []uint32, first uint32, b []byte) {
	prefetch(b[:min(len(b), threeBlocks)])
	for ; hasThree && len(b) >= threeBlocks; sums, first, b = sums[3:], first+3, b[threeBlocks:] {
		*(*[3]uint32)(sums) = s.nextThree(first, b)
	}
	for i := 0; len(b) > 0; i++ {
		n := min(len(b), rfs.BlockSize)
		sums[i] = s.Block(first+uint32(i), b[:n])
		b = b[n:]
	}
}

// Append appends to sums the checksum of each block that b touches. b has the bytes of the
// shard from off on.
func (s Shard) Append(sums []uint32, off uint32, b []byte) []uint32 {
	for len(b) > 0 {
		n := inBlock(off, b)
		sums = append(sums, s.Block(off/rfs.BlockSize, b[:n]))
		off, b = off+uint32(n), b[n:]
	}
	return sums
}

// Mismatch returns the first block that b touches whose checksum is not the given one, and
// false if all match. b has the bytes of the shard from off on; sum(i) is the checksum of the
// i-th block that b touches, and there are n of them. A block without a checksum does not match.
func (s Shard) Mismatch(off uint32, b []byte, n int, sum func(i int) uint32) (block uint32, found bool) {
	prefetch(b[:min(len(b), threeBlocks)])
	i := 0
	for hasThree && off%rfs.BlockSize == 0 && len(b) >= threeBlocks && i+3 <= n &&
		s.nextThree(off/rfs.BlockSize, b) == [3]uint32{sum(i), sum(i + 1), sum(i + 2)} {
		i, off, b = i+3, off+threeBlocks, b[threeBlocks:]
	}
	for ; len(b) > 0; i++ {
		m := inBlock(off, b)
		block = off / rfs.BlockSize
		if i >= n || s.Block(block, b[:m]) != sum(i) {
			return block, true
		}
		off, b = off+uint32(m), b[m:]
	}
	return 0, false
}

// inBlock returns how many bytes of b, which begins at off of a shard, lie in the first block.
func inBlock(off uint32, b []byte) int { return min(len(b), int(rfs.BlockSize-off%rfs.BlockSize)) }

// The CRC32C of the names is computed here, by table. hash/crc32 calls its machine
// code through a variable, so that a name on the stack would escape to the heap.
// tab[i][b] is the CRC of byte b followed by i zero bytes ("slicing by 8",
// Kounavis and Berry, 2005).
var tab = func() (t [8][256]uint32) {
	t[0] = *castagnoli
	for i := 1; i < len(t); i++ {
		for b := range t[i] {
			c := t[i-1][b]
			t[i][b] = t[0][byte(c)] ^ c>>8
		}
	}
	return t
}()

// name continues the (inverted) CRC c over the 8 bytes of v, little-endian.
func name(c uint32, v uint64) uint32 {
	v ^= uint64(c)
	return tab[7][byte(v)] ^ tab[6][byte(v>>8)] ^ tab[5][byte(v>>16)] ^ tab[4][byte(v>>24)] ^
		tab[3][byte(v>>32)] ^ tab[2][byte(v>>40)] ^ tab[1][byte(v>>48)] ^ tab[0][byte(v>>56)]
}
