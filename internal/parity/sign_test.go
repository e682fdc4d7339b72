package parity

import (
	"encoding/hex"
	"slices"
	"testing"

	"rfs"
)

func TestSignIsTheRemainder(t *testing.T) {
	for _, n := range []int{1, 32, 33, 4096, 32<<10 + 1, 100_003} {
		b := encoded(t, 1, n)[0]
		rest := append(slices.Clone(b), make([]byte, 32)...)
		for i := n - 1; i >= 32; i-- {
			for _, tap := range []int{0, 1, 2, 22} {
				rest[i-32+tap] ^= rest[i]
			}
		}
		if got := Sign(b); got != Signature(rest) {
			t.Errorf("%d bytes: %x, want %x", n, got, rest[:32])
		}
	}
}

func TestSignaturesFitIfShardsDo(t *testing.T) {
	for name, harm := range map[string]func(b []byte){
		"":                 func([]byte) {},
		"a flipped bit":    func(b []byte) { b[len(b)-1] ^= 1 },
		"two flipped bits": func(b []byte) { b[5] ^= 4; b[5+32<<10] ^= 4 },
		"swapped pages":    func(b []byte) { copy(b, slices.Concat(b[4096:8192], b[:4096])) },
		"zeros":            func(b []byte) { clear(b) },
	} {
		for pos := range 5 {
			shards := encoded(t, 2, 70_000, 65_536, 40_001)
			harm(shards[pos])
			var all []Signature
			for _, b := range shards {
				all = append(all, Sign(b))
			}
			if Fit(3, all) != (name == "") {
				t.Errorf("%q in shard %d is misjudged", name, pos)
			}
		}
	}
}

func TestGoldenRequests(t *testing.T) {
	r, s := Range{1, 2, 3}, Signed{Version{4, 5, rfs.Tag{HLC: 6, Session: 7, Seq: 8}}, Signature{9}}
	b := Append(Append(nil, r), s)
	const want = "01000000000000000200000003000000" + "040000000000000005000000" + "06000000000000000700000008000000" + "09"
	if got := hex.EncodeToString(b); len(b) != 16+SignedSize || got[:len(want)] != want {
		t.Fatal(got)
	}
	if got, err := Decode[Signed](b[16:]); got != s || err != nil {
		t.Errorf("%+v, %v", got, err)
	}
	if _, err := Decode[Range](b[:15]); err == nil {
		t.Error("a short range is accepted")
	}
}
