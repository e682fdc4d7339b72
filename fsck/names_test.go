package fsck

import (
	"math"
	"testing"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// manyNames returns the metadata of one directory with n files, whose numbers are the odd ones from 3 on.
func manyNames(t testing.TB, n int) *names {
	t.Helper()
	x, err := newNames(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(x.close)
	add := x.pairs()
	for i := range n + 1 {
		a := attr.Attr{Inode: rfs.InodeID(2*i + 1), Mode: attr.TypeFile, Nlink: 1}
		if i == 0 {
			a = attr.Attr{Inode: rfs.RootInode, Mode: attr.TypeDir, Nlink: 2, Size: int64(n)}
		} else if err := add.Entry(state.Entry{Dir: rfs.RootInode, Inode: a.Inode, Cookie: uint64(i), Type: attr.TypeFile}); err != nil {
			t.Fatal(err)
		}
		if err := add.Inode(&state.Inode{Attr: a}); err != nil {
			t.Fatal(err)
		}
	}
	x.next, x.counted = rfs.InodeID(2*n+3), uint64(n+1)
	if err := x.sealInodes(); err != nil {
		t.Fatal(err)
	}
	if err := x.entries.seal(); err != nil {
		t.Fatal(err)
	}
	return x
}

func TestFind(t *testing.T) {
	for _, n := range []int{0, 1, indexStep - 1, indexStep, 3*indexStep + 5} {
		x := manyNames(t, n)
		for id := rfs.InodeID(0); id < rfs.InodeID(2*n+5); id++ {
			got := x.find(id)
			if want := id%2 == 1 && id <= rfs.InodeID(2*n+1); (got != nil) != want || want && got.id != id {
				t.Fatalf("%d files: inode %d: %+v", n, id, got)
			}
		}
	}
}

// Each number is in one part, and no part has more inodes than it may.
func TestParts(t *testing.T) {
	for _, n := range []int{0, 9, 10, 11, 95} {
		x, next, found := manyNames(t, n), rfs.InodeID(0), 0
		for _, p := range x.parts(0, 10) {
			if p.First != next {
				t.Errorf("%d files: a part begins with %d, want %d", n, p.First, next)
			}
			inodes := 0
			for _, ino := range x.inodes.all {
				if p.First <= ino.id && ino.id < p.End {
					inodes++
				}
			}
			if inodes > 10 {
				t.Errorf("%d files: a part has %d inodes", n, inodes)
			}
			next, found = p.End, found+inodes
		}
		if next != math.MaxUint64 || found != len(x.inodes.all) {
			t.Errorf("%d files: the parts end with %d, and have %d inodes of %d", n, next, found, len(x.inodes.all))
		}
	}
}

// Numbers that were never given out, are reserved, or were removed lately may have shards.
func TestMayHaveShards(t *testing.T) {
	x := &names{next: 100, unnamed: rfs.JoinInodes([]rfs.InodeRange{{First: 50, End: 60}, {First: 10, End: 20}, {First: 15, End: 17}, {First: 20, End: 21}, {First: 30, End: 31}})}
	for id := range rfs.InodeID(110) {
		want := id >= 10 && id < 21 || id == 30 || id >= 50 && id < 60 || id >= 100
		if x.mayHaveShards(id) != want {
			t.Errorf("%d: %v", id, !want)
		}
	}
}

// The time for each file to compare its name with its inode.
func BenchmarkNames(b *testing.B) {
	c := &checker{names: manyNames(b, b.N)}
	c.cfg.Progress = func(Stage, int64, int64) {}
	b.ResetTimer()
	if err := c.checkNames(b.Context()); err != nil || len(c.report.all) > 0 {
		b.Fatal(err, len(c.report.all))
	}
}
