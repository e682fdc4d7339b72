package reconcile

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"strings"
	"testing"

	"rfs/raftmeta/attr"
)

// golden is sample's file, without its checksum.
var golden = "7266732d73796e6301ac020104623a2f70020780808080808080808001000101000301808001" +
	strings.Repeat("0", 131) +
	"2016402ed830101" +
	strings.Repeat("0", 131) +
	"1016602a48302010009" +
	strings.Repeat("0", 63) +
	"3ffffffffffffffffff010506000178010000000100050001030101640400"

// sample has a directory with a file, a name of which less is known, and a merged tree in which the file is gone.
func sample() *State {
	h := new(History)
	first, second := h.runOf(7), h.runOf(1<<63)
	named := func(name string, mode uint32, known runs, kids ...*node) *node {
		n := &node{known: known, kids: kids}
		if n.Name, n.Mode = name, mode; mode != 0 && name != "" {
			n.found = []run{first}
		}
		return n
	}
	one, two := setOf(first), setOf(first, second)
	file := named("f", attr.TypeFile|0o644, one)
	file.Sum[0], file.Size, file.Mtime, file.Ctime, file.Inode = 9, 3, -1, 5, 6
	return &State{Partners: []string{"b:/p"}, history: h, own: one, began: 300,
		root: named("", attr.TypeDir, one, named("d", attr.TypeDir|0o755, one, file), named("x", 0, "")),
		next: named("", attr.TypeDir, two, named("d", attr.TypeDir|0o755, two))}
}

func withSum(b []byte) []byte {
	sum := sha256.Sum256(b)
	return append(b[:len(b):len(b)], sum[:]...)
}

func TestGoldenBytes(t *testing.T) {
	b, _ := hex.DecodeString(golden)
	if b = withSum(b); !bytes.Equal(sample().Encode(), b) {
		t.Fatalf("the file is %x", sample().Encode())
	}
	if s, err := new(History).Decode(b); err != nil || !bytes.Equal(s.Encode(), b) {
		t.Errorf("it does not decode to itself: %v", err)
	}
	for i := range b {
		if _, err := new(History).Decode(b[:i]); err == nil {
			t.Errorf("its first %d bytes are taken", i)
		}
	}
}

func FuzzDecode(f *testing.F) {
	b, _ := hex.DecodeString(golden)
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		other := sample()
		s, err := other.history.Decode(withSum(b))
		if err != nil {
			return
		}
		s.Update(s.Unchanged())
		Merge(s, other)
		for _, e := range other.Wants(nil) {
			if e.Name == "" || e.Name == ".." || strings.Contains(e.Name, "/") {
				t.Errorf("%q would be made", e.Name)
			}
		}
		if _, err := new(History).Decode(s.Encode()); err != nil {
			t.Error(err)
		}
	})
}
