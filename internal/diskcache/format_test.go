package diskcache

import (
	"bytes"
	"testing"
)

func FuzzRecord(f *testing.F) {
	f.Add(record{Piece{Key{1, 2}, 5000}, 8}.encode())
	f.Add(record{Piece{Key{3}, MaxPiece}, blockSize}.encode())
	f.Add(record{Piece{Key{4}, MaxPiece + 1}, 0}.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		r, ok := decodeRecord(b)
		if !ok {
			return
		}
		if r.Size < 1 || r.Size > MaxPiece || int(r.off) < blocks(r.Size)*sumSize {
			t.Fatalf("%+v cannot be read", r)
		}
		if again := r.encode(); !bytes.Equal(again[:25], b[:25]) {
			t.Fatalf("%x is encoded as %x", b, again)
		}
	})
}

func TestAPieceTakesAtMostItsCost(t *testing.T) {
	for _, size := range []int{1, blockSize, LeastCost, alignedFrom - 1, alignedFrom, alignedFrom + 1, MaxPiece} {
		for _, end := range []int{0, 1, blockSize - 1, blockSize, 2*blockSize - 100} {
			if took := blocks(offsetAfter(end, size)+size) - blocks(end); int64(took*blockSize+recordSize) > Cost(size) {
				t.Errorf("%d bytes after %d take %d blocks, and cost %d", size, end, took, Cost(size))
			}
		}
	}
}
