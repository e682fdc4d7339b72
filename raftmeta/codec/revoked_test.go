package codec

import (
	"bytes"
	"slices"
	"testing"

	"rfs/placement"
	"rfs/raftmeta/metatest"
)

func TestGoldenRevokedKeys(t *testing.T) {
	must, golden := metatest.Must[*placement.Map](t), []byte("K\x02\x01a\x02n7")
	for _, removals := range []placement.Removals{{}, {Highest: 3}} {
		plain := mapOf(t, 6, 1, 4)
		plain.Version, plain.Removals = placement.Version9, removals
		revoked := placement.RevokeKeys(plain, []string{"n7", "a", "n7"})
		later := must(placement.SetRebuildWithin(revoked, 1))
		h := NewMapHistory(plain)
		h.Note(revoked)
		h.Note(later)
		whole, long, short := EncodeMap(later), h.Difference(plain.Epoch), h.Difference(revoked.Epoch)
		if !bytes.HasSuffix(whole, golden) || !bytes.HasSuffix(long, golden) || bytes.HasSuffix(short, golden) {
			t.Errorf("the map is %x, and the differences are %x and %x", whole, long, short)
		}
		for i, m := range []*placement.Map{must(DecodeMap(whole)), must(Advance(plain, long)), must(Advance(revoked, short))} {
			if !slices.Equal(m.RevokedKeys, []string{"a", "n7"}) || m.Removals != removals {
				t.Errorf("map %d has %q and %+v", i, m.RevokedKeys, m.Removals)
			}
		}
	}
}
