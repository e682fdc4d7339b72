package stock

import (
	"bytes"
	"slices"
	"testing"
)

// The hashes are the test vectors of package merkle.
func TestATreeTakesBytesInAnyPieces(t *testing.T) {
	for want, p := range map[string][]byte{
		"e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855": nil,
		"609f6e36d2405585188d5cfd761f407c7cc46a7d3f314c88270469dde315fcd1": []byte("abc"),
		"2cb74edba754a81d121c9db6833704a8e7d417e5b13d1a19f4a52f007d644264": make([]byte, 1<<20),
		"648572eae8741a44e80108fdc421be8edaa921de164fd818b8c2921926ca41f6": bytes.Repeat([]byte("a"), 4<<20+1),
	} {
		for _, piece := range []int{64 << 10, 1<<20 - 1, 1 << 20, 3<<20 + 7} {
			var tree Tree
			for some := range slices.Chunk(p, piece) {
				_, _ = tree.Write(some)
			}
			if got := tree.Root().String(); got != want {
				t.Errorf("%d bytes in pieces of %d: %s, want %s", len(p), piece, got, want)
			}
		}
	}
}
