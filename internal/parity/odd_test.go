package parity

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/erasure"
)

const cell = 4096

// encoded returns random data shards of the given lengths, and m parity shards.
func encoded(t *testing.T, m int, lengths ...int) (shards [][]byte) {
	rng, k := rand.NewChaCha8([32]byte{29}), len(lengths)
	for _, n := range slices.Concat(lengths, slices.Repeat([]int{slices.Max(lengths)}, m)) {
		shards = append(shards, make([]byte, n))
		_, _ = rng.Read(shards[len(shards)-1])
	}
	code, err := erasure.New(k, m)
	if err == nil {
		err = code.Encode(shards[:k], shards[k:])
	}
	if err != nil {
		t.Fatal(err)
	}
	return shards
}

func oddOf(m int, shards [][]byte) ([]uint8, error) {
	p := NewParts(rfs.Layout{K: uint8(len(shards) - m), M: uint8(m), Unit: 4 * cell, Cell: cell})
	for i, b := range shards {
		p.Add(uint8(i), uint32(len(b)))
	}
	spare := make([][]byte, m)
	for i := range spare {
		spare[i] = make([]byte, p.Longest())
	}
	return p.Odd(shards, spare)
}

// One odd shard is told from the others if there is more than one parity shard. With one, the data counts as right.
func TestOddShards(t *testing.T) {
	for _, x := range [][2]int{{1, 2}, {2, 1}, {2, 2}, {4, 2}, {3, 3}} {
		k, m := x[0], x[1]
		shards := encoded(t, m, []int{5000, 2500, 1250, 625}[:k]...)
		if odd, err := oddOf(m, shards); err != nil || odd != nil {
			t.Fatalf("%d+%d: %v, %v: want none", k, m, odd, err)
		}
		for i := range shards {
			want := []uint8{uint8(i)}
			if m == 1 {
				want[0] = uint8(k)
			}
			shards[i][100] ^= 8
			if odd, err := oddOf(m, shards); err != nil || !slices.Equal(odd, want) {
				t.Errorf("%d+%d, shard %d: %v, %v: want %v", k, m, i, odd, err, want)
			}
			shards[i][100] ^= 8
		}
	}
}

// Whichever shards were emptied, no shard with bytes is blamed. Up to m are found in a stripe that had no empty ones.
func TestEmptiedShards(t *testing.T) {
	for _, lengths := range [][]int{{100}, {cell, 7}, {5000, cell, cell}, {100, 0, 0}, {cell, 9, 0}, {0, 0, 50}, {9, 0, 9}} {
		for m := 1; m <= 3; m++ {
			for set := range 1 << (len(lengths) + m) {
				shards := encoded(t, m, lengths...)
				var emptied []uint8
				for i := range shards {
					if set>>i&1 == 1 && len(shards[i]) > 0 {
						shards[i], emptied = nil, append(emptied, uint8(i))
					}
				}
				if len(emptied) > m {
					continue
				}
				odd, err := oddOf(m, shards)
				ok := err == nil && slices.Equal(odd, emptied)
				if slices.Contains(lengths, 0) && 2*len(emptied) > min(m, 2) {
					ok = len(odd) > 0 && (err == nil || errors.Is(err, ErrUndecided)) &&
						!slices.ContainsFunc(odd, func(pos uint8) bool { return len(shards[pos]) > 0 })
				}
				if !ok {
					t.Errorf("lengths %v, m = %d, emptied %v: %v, %v", lengths, m, emptied, odd, err)
				}
			}
		}
	}
}
