package subtree

import (
	"fmt"
	"testing"
	"time"

	"rfs/raftmeta/metapb"
)

func TestTimesAsPeopleTypeThem(t *testing.T) {
	now := time.Date(2027, 3, 2, 12, 30, 0, 0, time.FixedZone("", 3600))
	for text, want := range map[string]string{
		"9:05": "03-02 09:05:00", "14:00": "03-01 14:00:00", "yesterday  9:05:07": "03-01 09:05:07", "yesterday": "03-01 12:30:00", "now": "03-02 12:30:00", "today 14:00": "03-02 14:00:00",
		"2h": "03-02 10:30:00", "3d ago": "02-27 12:30:00", "2027-01-05": "01-05 00:00:00", "2027-01-05 14:00": "01-05 14:00:00", "2027-01-05T14:00": "01-05 14:00:00",
		"2027-01-05T14:00:00Z": "01-05 15:00:00", "2027-01-05T140000Z": "01-05 15:00:00",
	} {
		if got, err := ParseTime(text, now); err != nil || got.In(now.Location()).Format(time.DateTime) != "2027-"+want {
			t.Errorf("%q is %v, %v; want %s", text, got, err, want)
		}
	}
	for _, text := range []string{"", "0", "14", "25:00", "-2h", "monday"} {
		if got, err := ParseTime(text, now); err == nil {
			t.Errorf("%q is %v", text, got)
		}
	}
}

func TestRenamesArePaired(t *testing.T) {
	const added, removed, modified = metapb.Difference_ADDED, metapb.Difference_REMOVED, metapb.Difference_MODIFIED
	d := func(kind metapb.Difference_Kind, path string, inode uint64) *metapb.Difference {
		return &metapb.Difference{Kind: kind, Path: []byte(path), Inode: inode}
	}
	got := ""
	for _, c := range pairRenames([]*metapb.Difference{
		d(modified, "a", 1), d(added, "a", 1), d(removed, "z", 1), d(removed, "a", 2), // z has replaced a
		d(added, "back", 3), d(removed, "back", 3), d(added, "link", 3), // a name has gone and come back, and its file has another
	}) {
		got += fmt.Sprintf("%v %s>%s; ", c.GetKind(), c.From, c.GetPath())
	}
	if want := "REMOVED >a; ADDED z>a; MODIFIED >a; ADDED >link; "; got != want {
		t.Errorf("%s\nwant %s", got, want)
	}
}
