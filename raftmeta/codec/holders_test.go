package codec

import (
	"encoding/hex"
	"reflect"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/metatest"
)

func TestGoldenHolders(t *testing.T) {
	decoded := func(m *placement.Map) *placement.Map {
		return metatest.Must[*placement.Map](t)(DecodeMap(EncodeMap(m)))
	}
	plain := mapOf(t, 6, 1, 4)
	plain.Version = placement.Version9
	m := decoded(plain)
	slots := m.Pools[0].Slots
	slots[0].Stale = rfs.ShardSet{5}
	slots[2].Forfeited, slots[2].Forfeiting, slots[2].ForfeitedAt = true, true, 0x1234
	slots[3].Recovered = true
	var e Encoder
	if e.holders(m, func(int, int) bool { return true }); hex.EncodeToString(e) != "03"+"000500"+"02000734120000"+"010008" {
		t.Errorf("the holders are %x", e)
	}
	// A difference sets these fields, and the next one clears them.
	have := decoded(plain)
	h := NewMapHistory(have)
	for _, want := range []*placement.Map{m, decoded(plain)} {
		want.Epoch = have.Epoch + 1
		for i := range slots {
			want.Pools[0].Slots[i].Epoch = have.Pools[0].Slots[i].Epoch + 1
		}
		h.Note(want)
		have = metatest.Must[*placement.Map](t)(Advance(have, h.Difference(have.Epoch)))
		if !reflect.DeepEqual(have.Pools, want.Pools) || !reflect.DeepEqual(decoded(want).Pools, want.Pools) {
			t.Errorf("got %+v, want %+v", have.Pools, want.Pools)
		}
	}
}
