package sim

import "testing"

// A listing that does not have a rename which had returned is found out, and one that was concurrent is not.
func TestNames(t *testing.T) {
	var before dir
	for i := range files {
		before[i] = i + 1
	}
	for _, returned := range []bool{false, true} {
		move := &nameOp{from: 0, to: files, call: 1, ret: 4}
		list := &nameOp{list: &before, call: 2, ret: 3}
		if returned {
			move.ret, list.call, list.ret = 2, 3, 4
		}
		h := &history{seq: 4, names: []*nameOp{move, list}}
		if err := h.checkNames(); (err != nil) != returned {
			t.Errorf("the rename had returned: %v; verdict: %v", returned, err)
		}
	}
}
