package placement

import (
	"encoding/binary"
	"math/bits"

	"rfs"
)

// Numbers maps identifiers to their indexes in a list. It is a hash table that is three times as fast as a Go map,
// which matters because a change of the cluster map looks up every position of a large pool.
type Numbers struct {
	ids   []rfs.UUID
	slots []int32 // the hash table: an index plus 1, or 0 if empty; at most half full
	shift int
}

// NewNumbers indexes n identifiers. If an identifier occurs twice, the last index wins.
func NewNumbers(n int, id func(i int) rfs.UUID) *Numbers {
	size := bits.Len(uint(2*n + 1))
	x := &Numbers{ids: make([]rfs.UUID, n), slots: make([]int32, 1<<size), shift: 64 - size}
	for i := range x.ids {
		x.ids[i] = id(i)
		x.slots[x.find(x.ids[i])] = int32(i + 1)
	}
	return x
}

// Of returns the index of an identifier, or -1.
func (x *Numbers) Of(id rfs.UUID) int { return int(x.slots[x.find(id)]) - 1 }

// find returns the entry of the hash table that holds the identifier, or the empty one where it belongs.
func (x *Numbers) find(id rfs.UUID) int {
	h := (binary.LittleEndian.Uint64(id[:]) ^ bits.RotateLeft64(binary.LittleEndian.Uint64(id[8:]), 32)) * 0x9e3779b97f4a7c15 >> x.shift
	for {
		n := x.slots[h]
		if n == 0 || x.ids[n-1] == id {
			return int(h)
		}
		h = (h + 1) & uint64(len(x.slots)-1)
	}
}
