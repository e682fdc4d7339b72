package state

import (
	"bytes"
	"cmp"

	"rfs"
	"rfs/internal/tenure"
	"rfs/raftmeta/codec"
)

const targetIDSize = len(rfs.TargetID{})

// putMarks stores how far targets have come. A mark never goes back, since the leader's commands may overtake each
// other. It outlives its target in the map, because a removed target may register again.
func putMarks(t *Tx, marks [][]byte) {
	for _, b := range marks {
		if len(b) != targetIDSize+tenure.MarkSize {
			continue
		}
		k, mark := keyOf(t.half, kTenure).bytes(b[:targetIDSize]), b[targetIDSize:]
		was, err := t.reader.get(k)
		if t.Err = cmp.Or(t.Err, err); bytes.Compare(mark, was) > 0 {
			t.set(k, mark)
		}
	}
}

// TargetMarks returns the stored marks of targets, in the encoding of package internal/tenure.
func (c *cluster) TargetMarks() (map[rfs.TargetID][tenure.MarkSize]byte, error) {
	v := c.View()
	defer v.Close()
	marks := map[rfs.TargetID][tenure.MarkSize]byte{}
	return marks, v.scan(keyOf(v.half, kTenure), nil, func(id, mark []byte) (bool, error) {
		if len(id) != targetIDSize || len(mark) != tenure.MarkSize {
			return false, codec.ErrValue
		}
		marks[rfs.TargetID(id)] = [tenure.MarkSize]byte(mark)
		return true, nil
	})
}
