package mount

import (
	"slices"
	"testing"

	"rfs"
)

// Only on a kernel that needs it the mount drops the pages of a write, and never those of a write that has them locked.
func TestPagesAfterADirectWrite(t *testing.T) {
	for _, c := range []struct{ old, direct, dropped bool }{{true, true, true}, {true, false, false}, {false, true, false}} {
		var got []int64
		ps := pages{afterWrites: c.old, drop: func(ino uint64, off, n int64) { got = []int64{int64(ino), off, n} }}
		ps.wroteAround(rfs.InodeID(7), c.direct, 5000, 10)
		if slices.Equal(got, []int64{7, 5000, 10}) != c.dropped {
			t.Errorf("%+v: dropped %v", c, got)
		}
	}
}
