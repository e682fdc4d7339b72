package subtree

import (
	"fmt"
	"testing"

	"rfs/raftmeta/metapb"
)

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
