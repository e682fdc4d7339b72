package chunkstore_test

import (
	"errors"
	"slices"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

func TestCopiedFloors(t *testing.T) {
	t.Parallel()
	o, tag := storetest.Options(vfs.OS, t.TempDir()+"/target"), storetest.Tag
	s := storetest.Open(t, o)
	putFile(t, s, 2, 1)
	want := []chunkstore.Floor{{Inode: 2, Tag: tag(9)}, {Inode: 3, Tag: tag(4)}, {Inode: 5, Stripe: 1, Tag: tag(8)}, {Inode: 6, Tag: tag(7)}}
	err := errors.Join(s.CopyFloor(want[0]), s.CopyFloor(want[1]), s.CopyFloor(want[2]), s.CopyFloor(want[3]),
		s.Trim(3, 0, tag(4)), s.Trim(5, 1, tag(6)), s.Close())
	if err != nil {
		t.Fatal(err)
	}
	s = storetest.Reopen(t, o)
	if vs, err := s.Versions(rfs.ShardKey{Inode: 2}); len(vs) != 1 {
		t.Errorf("versions below a copied floor: %v, %v", vs, err)
	}
	putFile(t, s, 2, 2)
	for ino, want := range map[rfs.InodeID][2]rfs.Tag{2: {1: tag(9)}, 3: {tag(4)}, 5: {tag(6), tag(8)}} {
		if got := [2]rfs.Tag{s.Floor(ino, 1), s.CopiedFloor(ino, 1)}; got != want {
			t.Errorf("inode %d has the own and the copied floor %v, want %v", ino, got, want)
		}
	}
	var last chunkstore.Floor
	for _, next := range want {
		if got, err := s.FloorsAfter(last.Inode, last.Stripe, 1); len(got) != 1 || got[0] != next {
			t.Fatalf("after %v: %v, %v; want %v", last, got, err, next)
		}
		last = next
	}
	if err := s.Delete(5); err != nil {
		t.Fatal(err)
	}
	if got := inodesIn(t, s, rfs.InodeRange{End: 10}); !slices.Equal(got, []rfs.InodeID{2, 3, 6}) {
		t.Errorf("inodes after 5 was deleted: %v", got)
	}
}
