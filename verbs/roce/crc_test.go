package roce

import (
	"bytes"
	"hash/crc32"
	"math/rand/v2"
	"testing"

	"rfs/internal/base/testseed"
)

func TestCRC(t *testing.T) {
	seed := testseed.Of(t)
	random := rand.New(rand.NewPCG(seed, 0))
	p := make([]byte, 5000)
	for i := range p {
		p[i] = byte(random.Uint32())
	}
	for n := range p {
		start, at := random.Uint32(), random.IntN(len(p)-n)
		part, want := p[at:at+n], crc32.Update(start, crc32.IEEETable, p[at:at+n])
		if got := update(start, part); got != want {
			t.Fatalf("%d bytes: %#x, want %#x", n, got, want)
		}
		to := make([]byte, n+1)
		if got := updateCopy(start, to[:n], part); got != want || !bytes.Equal(to[:n], part) || to[n] != 0 {
			t.Fatalf("%d bytes copied: %#x, want %#x", n, got, want)
		}
	}
}

func BenchmarkCRC(b *testing.B) {
	p := make([]byte, 4096)
	b.SetBytes(int64(len(p)))
	for b.Loop() {
		update(1, p)
	}
}

func BenchmarkCRCCopy(b *testing.B) {
	p, to := make([]byte, 4096), make([]byte, 4096)
	b.SetBytes(int64(len(p)))
	for b.Loop() {
		updateCopy(1, to, p)
	}
}
