package fsck

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/client"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/state"
)

// Damage of a pack is damage of each file in it.
func TestDamagedPack(t *testing.T) { synctest.Test(t, testDamagedPack) }

func testDamagedPack(t *testing.T) {
	c := startCluster(t, "")
	fs, end := c.connect()
	defer end()
	dir, err := fs.Mkdir(t.Context(), rfs.RootInode, "d", 0o755, 0, 0)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		f, _, err := fs.Create(t.Context(), dir.Inode, fmt.Sprint(i), attr.CreateSpec{Mode: 0o644}, client.OpenWrite)
		if err == nil {
			_, err = f.WriteAt(t.Context(), bytes.Repeat([]byte{1}, 1000), 0)
			err = errors.Join(err, f.Close(t.Context()))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	if err := fs.SyncDir(t.Context(), dir.Inode); err != nil {
		t.Fatal(err)
	}
	if left, _ := c.check(false); len(left) > 0 {
		t.Errorf("a healthy cluster has %q", left)
	}
	last, err := fs.Walk(t.Context(), "/d/19")
	if err != nil || last.Place.Pack == 0 {
		t.Fatalf("%+v is in no pack: %v", last, err)
	}
	damaged := func(kind Kind) (want []string) {
		for i := range 20 {
			path := fmt.Sprint("/d/", i)
			if a, err := fs.Walk(t.Context(), path); err != nil {
				t.Fatal(err)
			} else if a.Place.Pack == last.Place.Pack {
				want = append(want, string(kind)+" "+path)
			}
		}
		slices.Sort(want)
		return want
	}
	for _, x := range []struct {
		shards int
		kind   Kind
	}{{1, Degraded}, {3, Lost}} {
		c.loseShards(last.Place.Pack, last.Place.Layout(last.Layout), 0, x.shards)
		if left, _ := c.check(false); !slices.Equal(left, damaged(x.kind)) {
			t.Errorf("without %d shards the check finds %q, want %q", x.shards, left, damaged(x.kind))
		}
		if left, _ := c.check(true); x.kind == Degraded && len(left) > 0 {
			t.Errorf("a repair leaves %q", left)
		}
	}
}

// A rewritten pack has a number far above those of its files.
func TestFilesOfARewrittenPack(t *testing.T) {
	n, err := newNames(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer n.close()
	add := n.pairs().Inode
	packs := []rfs.InodeID{attr.PackOf(1 << 30), attr.PackOf(20)}
	for i := range rfs.InodeID(20) {
		x := &state.Inode{Attr: attr.Attr{Inode: 10 + i, Mode: attr.TypeFile, Place: attr.Place{Pack: packs[i%2]}}}
		if err := add(x); err != nil {
			t.Fatal(err)
		}
	}
	if err := n.sealInodes(); err != nil {
		t.Fatal(err)
	}
	for i, id := range packs {
		var got []rfs.InodeID
		for x := range n.filesOf(id) {
			got = append(got, x.id)
		}
		if len(got) != 10 || got[0] != 10+rfs.InodeID(i) || got[9] != 28+rfs.InodeID(i) {
			t.Errorf("pack %v has the files %v", id, got)
		}
	}
}
