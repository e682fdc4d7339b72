package chunkstore_test

import (
	"iter"
	"slices"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/vfs"
)

// inodesIn returns the inodes of ranges of which s has something.
func inodesIn(t testing.TB, s *chunkstore.Store, ranges ...rfs.InodeRange) (all []rfs.InodeID) {
	t.Helper()
	for ino, err := range s.InodesIn(slices.Values(ranges)) {
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, ino)
	}
	return all
}

func putFile(t testing.TB, s *chunkstore.Store, ino rfs.InodeID, stripes uint32) {
	t.Helper()
	for i := range stripes {
		if err := s.Put(rfs.ShardKey{Inode: ino, Stripe: i}, chunkstore.Version{Tag: storetest.Tag(1), Kind: chunkstore.Full, State: chunkstore.Complete}, nil, nil); err != nil {
			t.Fatal(err)
		}
	}
}

func TestInodesIn(t *testing.T) {
	t.Parallel()
	s := storetest.Open(t, storetest.Options(vfs.OS, t.TempDir()+"/target"))
	for _, ino := range []rfs.InodeID{2, 3, 7, 1 << 50} {
		putFile(t, s, ino, 3)
	}
	if err := s.Trim(5, 0, storetest.Tag(9)); err != nil { // a floor without shards
		t.Fatal(err)
	}
	r := func(first, end rfs.InodeID) rfs.InodeRange { return rfs.InodeRange{First: first, End: end} }
	for _, c := range []struct {
		ranges []rfs.InodeRange
		want   []rfs.InodeID
	}{
		{[]rfs.InodeRange{r(0, ^rfs.InodeID(0))}, []rfs.InodeID{2, 3, 5, 7, 1 << 50}},
		{[]rfs.InodeRange{r(1, 3), r(5, 7), r(8, 1<<50)}, []rfs.InodeID{2, 5}},
		{[]rfs.InodeRange{r(4, 5), r(6, 7), r(8, 9), r(1<<50, 1<<51)}, []rfs.InodeID{1 << 50}},
		{nil, nil},
	} {
		if got := inodesIn(t, s, c.ranges...); !slices.Equal(got, c.want) {
			t.Errorf("in %v: %v, want %v", c.ranges, got, c.want)
		}
	}
	for _, ino := range inodesIn(t, s, r(0, 6)) {
		if err := s.Delete(ino); err != nil {
			t.Fatal(err)
		}
	}
	if got := inodesIn(t, s, r(0, ^rfs.InodeID(0))); !slices.Equal(got, []rfs.InodeID{7, 1 << 50}) {
		t.Errorf("after a deletion: %v", got)
	}
}

// BenchmarkDelete deletes files of one shard from an index of 100 000, as a list of ranges that has each second file.
func BenchmarkDelete(b *testing.B) {
	o := storetest.Options(vfs.OS, b.TempDir()+"/target")
	o.Capacity, o.Upgrade = 4<<30, true
	s := storetest.Open(b, o)
	const files = 100_000
	for ino := range rfs.InodeID(files) {
		putFile(b, s, ino, 1)
	}
	if err := s.Sync(b.Context()); err != nil {
		b.Fatal(err)
	}
	var list iter.Seq[rfs.InodeRange] = func(yield func(rfs.InodeRange) bool) {
		for ino := rfs.InodeID(0); ino < files && yield(rfs.InodeRange{First: ino, End: ino + 1}); ino += 2 {
		}
	}
	n := 0
	for b.Loop() {
		for ino, err := range s.InodesIn(list) {
			if err == nil {
				err = s.Delete(ino)
			}
			if err != nil {
				b.Fatal(err)
			}
			n++
		}
		if err := s.Sync(b.Context()); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(b.Elapsed().Microseconds())/float64(max(n, 1)), "us/file")
}
