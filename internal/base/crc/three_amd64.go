package crc

import "golang.org/x/sys/cpu"

// hasThree says that the processor can run three.
var hasThree = cpu.X86.HasSSE42

// three continues three inverted CRCs, each over one of three adjacent blocks. It meanwhile fetches as many bytes from
// next on into the cache.
//
//go:noescape
func three(state *[3]uint32, blocks, next *[threeBlocks]byte)

// prefetch starts to fetch b into the cache.
//
//go:noescape
func prefetch(b []byte)
