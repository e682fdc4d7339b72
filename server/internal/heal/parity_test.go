package heal

import (
	"math/rand/v2"
	"testing"

	"rfs"
	"rfs/erasure"
)

// One odd shard is told from the others if there is more than one parity shard. With one, the data counts as right.
func TestOddShards(t *testing.T) {
	rng := rand.New(rand.NewPCG(29, 30))
	for _, x := range [][2]int{{1, 2}, {2, 1}, {2, 2}, {4, 2}, {3, 3}} {
		k, m := x[0], x[1]
		code, err := erasure.New(k, m)
		if err != nil {
			t.Fatal(err)
		}
		shards, spare := make([][]byte, k+m), make([][]byte, m)
		for i := range k {
			shards[i] = random(rng, 5000>>i)
		}
		for j := range m {
			shards[k+j], spare[j] = make([]byte, 5000), make([]byte, 5000)
		}
		if err := code.Encode(shards[:k], shards[k:]); err != nil {
			t.Fatal(err)
		}
		if odd, err := oddShards(code, shards, spare); err != nil || !odd.IsEmpty() {
			t.Fatalf("%d+%d: %v, %v: want none", k, m, odd, err)
		}
		for i := range shards {
			var want rfs.ShardSet
			if want.Add(uint8(i)); m == 1 {
				want = rfs.ShardSet{}
				want.Add(uint8(k))
			}
			shards[i][100] ^= 8
			if odd, err := oddShards(code, shards, spare); err != nil || odd != want {
				t.Errorf("%d+%d, shard %d: %v, %v: want %v", k, m, i, odd, err, want)
			}
			shards[i][100] ^= 8
		}
	}
}

func random(rng *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}
