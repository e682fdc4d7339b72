package attr

import (
	"testing"

	"rfs/raftmeta/metapb"
)

func TestMtimeOfALateReport(t *testing.T) {
	for _, c := range []struct {
		name                      string
		mtime, ctime, write, want int64
		forward                   bool
	}{
		{"a later write", 50, 50, 60, 60, true},
		{"the same report again", 50, 50, 50, 50, true},
		{"an earlier write", 50, 50, 40, 51, true},
		{"a write after utimes into the future", 90, 50, 60, 60, true},
		{"an earlier write before version 3", 50, 50, 40, 40, false},
	} {
		a := Attr{Mtime: c.mtime, Ctime: c.ctime}
		if a.Commit(&metapb.Commit{Mtime: c.write, Forward: c.forward}); a.Mtime != c.want || a.Ctime < a.Mtime {
			t.Errorf("%s: mtime %d and ctime %d, want the mtime %d", c.name, a.Mtime, a.Ctime, c.want)
		}
	}
}
