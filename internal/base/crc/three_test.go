package crc

import (
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
)

// Runs of any length and alignment have the checksums of their single blocks, and each damaged block is found.
func TestRunsOfBlocks(t *testing.T) {
	data, s := make([]byte, 11*rfs.BlockSize), Of(7, 8, 9)
	rand.NewChaCha8([32]byte{}).Read(data)
	for n := 0; n < len(data); n += rfs.BlockSize / 2 {
		for _, off := range []uint32{0, 1, rfs.BlockSize / 2, 5 * rfs.BlockSize} {
			b := data[1 : 1+n]
			want := s.Append(nil, off, b)
			if got := make([]uint32, len(want)); off%rfs.BlockSize == 0 {
				if s.Blocks(got, off/rfs.BlockSize, b); !slices.Equal(got, want) {
					t.Fatalf("%d bytes at %d: %x, want %x", n, off, got, want)
				}
			}
			sum := func(i int) uint32 { return want[i] }
			if block, found := s.Mismatch(off, b, len(want), sum); found {
				t.Fatalf("%d bytes at %d: block %d does not match", n, off, block)
			}
			for i := range want {
				missing, found1 := s.Mismatch(off, b, i, sum)
				want[i]++
				wrong, found2 := s.Mismatch(off, b, len(want), sum)
				want[i]--
				if block := off/rfs.BlockSize + uint32(i); !found1 || !found2 || missing != block || wrong != block {
					t.Fatalf("%d bytes at %d: found blocks %d and %d, want %d", n, off, missing, wrong, block)
				}
			}
		}
	}
}

// BenchmarkCold checks shards that are in no cache, as after a device has written them.
func BenchmarkCold(b *testing.B) {
	const shard = 1 << 20
	data, sums := slices.Repeat([]byte{1}, 256*shard), make([]uint32, shard/rfs.BlockSize)
	for name, sum := range map[string]func([]byte){
		"singly": func(p []byte) { Of(1, 2, 3).Append(sums[:0], 0, p) },
		"runs":   func(p []byte) { Of(1, 2, 3).Blocks(sums, 0, p) },
	} {
		b.Run(name, func(b *testing.B) {
			b.SetBytes(shard)
			for i := 0; b.Loop(); i++ {
				sum(data[i%256*shard:][:shard])
			}
		})
	}
}
