package load

import (
	"bytes"
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
)

// Every write uses the start of one random pattern, so that the data is incompressible. Stamps derived from the file
// and the offset make each write unique. If reads are verified, every block is stamped, so that a misplaced block is
// detected.
const (
	block    = 4096
	sparse   = 64 << 10 // stamp interval if reads are not verified; each stamp costs a CPU cache miss
	stampLen = 8
)

func pattern(n int64) []byte {
	b := make([]byte, n)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b) // never fails
	return b
}

func mix(x uint64) uint64 {
	hi, lo := bits.Mul64(x^0x2d358dccaa6c78a5, 0x9e3779b97f4a7c15)
	return hi ^ lo
}

// stamp writes a stamp into b every distance bytes. b is a copy of the pattern that will be written at offset off of
// the file with the given key.
func stamp(b []byte, key uint64, off int64, distance int) {
	for i := 0; i+stampLen <= len(b); i += distance {
		binary.LittleEndian.PutUint64(b[i:], key+uint64(off)+uint64(i))
	}
}

// firstWrong compares b with the stamped form of the pattern want. It returns the file offset of the first block that
// differs, or -1.
func firstWrong(b, want []byte, key uint64, off int64) int64 {
	for i := 0; i < len(b); i += block {
		from, end := i, min(i+block, len(b))
		if i+stampLen <= end {
			from += stampLen
			if binary.LittleEndian.Uint64(b[i:]) != key+uint64(off)+uint64(i) {
				return off + int64(i)
			}
		}
		if !bytes.Equal(b[from:end], want[from:end]) {
			return off + int64(i)
		}
	}
	return -1
}

// shuffled maps i through a fixed pseudo-random permutation of the numbers below n.
func shuffled(i, n int64) int64 {
	width := max(bits.Len64(uint64(n-1)), 2)
	mask := uint64(1)<<width - 1
	for x := uint64(i); ; { // each round is a permutation of the numbers of that width
		for range 3 {
			x = (x*0x9e3779b97f4a7c15 + 0x2d358dccaa6c78a5) & mask
			x ^= x >> (width / 2)
		}
		if x < uint64(n) {
			return int64(x)
		}
	}
}
