package storetest

import (
	"context"
	"errors"
	"iter"
	"log/slog"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/crc"
	"rfs/internal/vfs"
)

// Options returns the options for a small test store in dir, an empty directory of fsys.
func Options(fsys vfs.FS, dir string) chunkstore.Options {
	return chunkstore.Options{
		Dir: dir, FS: fsys, Capacity: 64 << 20, FlushInterval: -1, MinAvail: -1,
		ClusterID: rfs.UUID{1}, TargetID: rfs.TargetID{2}, Log: slog.New(slog.DiscardHandler),
	}
}

// Open formats and opens a store, and closes it when the test ends.
func Open(t testing.TB, o chunkstore.Options) *chunkstore.Store {
	t.Helper()
	must(t, chunkstore.Format(o))
	return Reopen(t, o)
}

// Reopen opens a store that was formatted before.
func Reopen(t testing.TB, o chunkstore.Options) *chunkstore.Store {
	t.Helper()
	s, err := chunkstore.Open(o)
	must(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// Tag returns the n-th tag.
func Tag(n int) rfs.Tag { return rfs.Tag{HLC: uint64(n), Session: 9, Seq: uint32(n)} }

// Run runs the suite. Each call of options must return a fresh directory.
func Run(t *testing.T, options func(t *testing.T) chunkstore.Options) {
	for _, c := range []struct {
		name string
		test func(*testing.T, chunkstore.Options)
	}{
		{"Full", testFull},
		{"ReadMerged", testReadMerged},
		{"Unresolved", testUnresolved},
		{"Stale", testStale},
		{"Abort", testAbort},
		{"Retag", testRetag},
		{"Overlays", testOverlays},
		{"Fold", testFold},
		{"TrimAndDelete", testTrimAndDelete},
		{"Extent", testExtent},
		{"Scan", testScan},
		{"NoSpace", testNoSpace},
		{"CorruptAndRepair", testCorrupt},
		{"BadArguments", testBadArguments},
		{"Reopen", testReopen},
		{"WasComplete", testWasComplete},
		{"RandomHistory", testRandomHistory},
		{"Concurrent", testConcurrent},
	} {
		t.Run(c.name, func(t *testing.T) { c.test(t, options(t)) })
	}
}

// put stores a version in the store, and also in the model if m is not nil.
func put(t testing.TB, s *chunkstore.Store, m *Model, key rfs.ShardKey, v chunkstore.Version, payload []byte) {
	t.Helper()
	must(t, s.Put(key, v, payload, CRCs(key, v, payload)))
	if m != nil {
		m.Put(key, v, payload)
	}
}

func commit(t testing.TB, s *chunkstore.Store, m *Model, key rfs.ShardKey, tag rfs.Tag, kind chunkstore.Kind) {
	t.Helper()
	must(t, s.Commit(key, tag, kind))
	if m != nil {
		m.Commit(key, tag, kind)
	}
}

func putComplete(t testing.TB, s *chunkstore.Store, m *Model, key rfs.ShardKey, v chunkstore.Version, payload []byte) {
	t.Helper()
	put(t, s, m, key, v, payload)
	commit(t, s, m, key, v.Tag, v.Kind)
}

// wantUsed syncs the store, and checks that its extents occupy the given number of bytes.
func wantUsed(t testing.TB, s *chunkstore.Store, what string, used int64) {
	t.Helper()
	must(t, s.Sync(t.Context()))
	if u, err := s.Stat(); err != nil || u.Used != used || u.Pending != 0 {
		t.Errorf("%s: %+v, %v; want %d bytes used", what, u, err, used)
	}
}

func full(n int, tag rfs.Tag) chunkstore.Version {
	return chunkstore.Version{Tag: tag, Kind: chunkstore.Full, Length: uint32(n)}
}

func partial(tag rfs.Tag, segs ...chunkstore.Segment) chunkstore.Version {
	return chunkstore.Version{Tag: tag, Kind: chunkstore.Partial, Segments: segs}
}

func mustCompare(t testing.TB, s *chunkstore.Store, m *Model, keys ...rfs.ShardKey) {
	t.Helper()
	must(t, Compare(s, m.Now(), keys))
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// wantErr reports an error unless err wraps want.
func wantErr(t testing.TB, what string, err, want error) {
	t.Helper()
	if !errors.Is(err, want) {
		t.Errorf("%s: %v, want %v", what, err, want)
	}
}

var testKey = rfs.ShardKey{Inode: 0x17, Stripe: 5, Shard: 1}

// A store ignores a duplicate version, and refuses versions below the base.
func testStale(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	m := NewModel()
	put(t, s, m, testKey, full(5000, Tag(5)), Bytes(rand.New(rand.NewPCG(1, 1)), 5000))
	put(t, s, nil, testKey, full(5000, Tag(5)), make([]byte, 5000)) // a retry changes nothing
	mustCompare(t, s, m, testKey)
	commit(t, s, m, testKey, Tag(5), chunkstore.Full)
	commit(t, s, m, testKey, Tag(5), chunkstore.Full)
	for _, kind := range []chunkstore.Version{full(0, Tag(4)), partial(Tag(4), chunkstore.Segment{Shard: 1, Len: 5, Zero: true})} {
		wantErr(t, "put below the base", s.Put(testKey, kind, nil, nil), rfs.ErrStaleTag)
	}
	if err := s.Commit(testKey, Tag(3), chunkstore.Full); err != nil {
		t.Error("commit of what is superseded:", err)
	}
	wantErr(t, "commit of what is not there", s.Commit(testKey, Tag(6), chunkstore.Full), rfs.ErrNotFound)
	put(t, s, nil, testKey, full(5000, Tag(8)), make([]byte, 5000))
	put(t, s, nil, testKey, full(5000, Tag(7)), make([]byte, 5000))
	commit(t, s, nil, testKey, Tag(8), chunkstore.Full)
	vs, err := s.Versions(testKey)
	if err != nil || len(vs) != 1 || vs[0].Tag != Tag(8) || vs[0].State != chunkstore.Complete {
		t.Error("after commit:", vs, err)
	}
	wantUsed(t, s, "superseded versions still take space", 8192)
}

func testAbort(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	put(t, s, nil, testKey, full(10, Tag(1)), make([]byte, 10))
	for range 2 {
		must(t, s.Abort(testKey, Tag(1), chunkstore.Full))
	}
	if vs, err := s.Versions(testKey); err != nil || len(vs) != 0 {
		t.Error(vs, err)
	}
	for range s.Scan(0, 0, rfs.ShardKey{}) {
		t.Error("slot still has the shard")
	}
	putComplete(t, s, nil, testKey, full(10, Tag(2)), make([]byte, 10))
	wantErr(t, "abort of a complete version", s.Abort(testKey, Tag(2), chunkstore.Full), rfs.ErrInvalid)
	wantUsed(t, s, "after abort", 4096)
}

func testRetag(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	m := NewModel()
	p := Bytes(rand.New(rand.NewPCG(3, 3)), 300)
	put(t, s, m, testKey, partial(Tag(1), chunkstore.Segment{Shard: 1, Off: 4000, Len: 300}), p)
	for range 2 {
		must(t, s.Retag(testKey, Tag(1), Tag(9)))
	}
	m.Retag(testKey, Tag(1), Tag(9))
	mustCompare(t, s, m, testKey)
	wantErr(t, "retag of what is not there", s.Retag(testKey, Tag(4), Tag(10)), rfs.ErrNotFound)
	putComplete(t, s, m, testKey, full(10, Tag(12)), make([]byte, 10))
	wantErr(t, "retag to below the base", s.Retag(testKey, Tag(9), Tag(11)), rfs.ErrStaleTag)
	wantErr(t, "retag of what is superseded", s.Retag(testKey, Tag(9), Tag(13)), rfs.ErrNotFound)
	mustCompare(t, s, m, testKey)
}

func testTrimAndDelete(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	m := NewModel()
	var keys []rfs.ShardKey
	for i := range 40 {
		key := rfs.ShardKey{Inode: rfs.InodeID(1 + i%2), Stripe: uint32(i / 2)}
		keys = append(keys, key)
		for tag := range 3 {
			v := partial(Tag(10*(tag+1)), chunkstore.Segment{Off: 0, Len: 100})
			putComplete(t, s, m, key, v, make([]byte, 100))
		}
	}
	must(t, s.Trim(1, 7, Tag(20)))
	for _, k := range m.Keys(1, 7) {
		m.DropWhere(k, func(v Stored) bool { return v.Tag.Less(Tag(20)) })
	}
	mustCompare(t, s, m, keys...)
	check := func() {
		t.Helper()
		if f := s.Floor(1, 6); !f.IsZero() {
			t.Error("floor below the trim:", f)
		}
		if f := s.Floor(1, 100); f != Tag(20) {
			t.Error("floor above the trim:", f)
		}
		wantErr(t, "put below the floor", s.Put(rfs.ShardKey{Inode: 1, Stripe: 100}, full(0, Tag(19)), nil, nil), rfs.ErrStaleTag)
	}
	check()
	must(t, s.Trim(1, 9, Tag(15))) // already covered by the first Trim
	check()
	must(t, s.Close())
	s = Reopen(t, o)
	check()
	mustCompare(t, s, m, keys...)
	must(t, s.Trim(1, 3, Tag(25)))
	if a, b := s.Floor(1, 3), s.Floor(1, 9); a != Tag(25) || b != Tag(25) {
		t.Error("floors after a deeper trim:", a, b)
	}
	for _, inode := range []rfs.InodeID{1, 2, 3} {
		must(t, s.Delete(inode))
	}
	mustCompare(t, s, NewModel(), keys...)
	wantUsed(t, s, "after delete", 0)
	if f := s.Floor(1, 9); !f.IsZero() {
		t.Error("floor after delete:", f)
	}
}

func testExtent(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	l := rfs.Layout{Pool: 1, K: 4, M: 2, Unit: 1 << 20, Cell: 128 << 10}
	extent := func(want int64) {
		t.Helper()
		if n, err := s.Extent(7, l); err != nil || n != want {
			t.Errorf("extent %d, want %d, %v", n, want, err)
		}
	}
	extent(0)
	put(t, s, nil, rfs.ShardKey{Inode: 7, Stripe: 2, Shard: 1}, full(5000, Tag(1)), make([]byte, 5000))
	extent(2*l.StripeSize() + 128<<10 + 5000)
	put(t, s, nil, rfs.ShardKey{Inode: 7, Stripe: 3, Shard: 2}, full(0, Tag(1)), nil)
	extent(2*l.StripeSize() + 128<<10 + 5000)
	put(t, s, nil, rfs.ShardKey{Inode: 7, Stripe: 2, Shard: 5}, partial(Tag(2), chunkstore.Segment{Shard: 3, Off: 128 << 10, Len: 1}), []byte{1})
	extent(2*l.StripeSize() + 7*128<<10 + 1)
	put(t, s, nil, rfs.ShardKey{Inode: 8, Stripe: 9, Shard: 0}, full(1, Tag(1)), []byte{1})
	extent(2*l.StripeSize() + 7*128<<10 + 1)
	put(t, s, nil, rfs.ShardKey{Inode: 9, Stripe: 0, Shard: 0}, full(5000, Tag(1)), make([]byte, 5000))
	cut := partial(Tag(2), chunkstore.Segment{Shard: 0, Zero: true, Off: 3000, Len: 128<<10 - 3000})
	put(t, s, nil, rfs.ShardKey{Inode: 9, Stripe: 0, Shard: 0}, cut, nil)
	commit(t, s, nil, rfs.ShardKey{Inode: 9, Stripe: 0, Shard: 0}, Tag(2), chunkstore.Partial)
	if n, err := s.Extent(9, l); err != nil || n != 3000 {
		t.Errorf("extent of a truncated file: %d, want 3000, %v", n, err)
	}
}

func testScan(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	want := map[rfs.SlotID][]rfs.ShardKey{}
	for i := range 60 {
		key := rfs.ShardKey{Inode: rfs.InodeID(i/10 + 1), Stripe: uint32(i % 10), Shard: uint8(i % 4)}
		v := full(10, Tag(1))
		v.Pool, v.Slot = 2, rfs.SlotID(i%3)
		put(t, s, nil, key, v, make([]byte, 10))
		want[v.Slot] = append(want[v.Slot], key)
	}
	keysOf := func(shards iter.Seq2[chunkstore.Shard, error]) (keys []rfs.ShardKey) {
		for sh, err := range shards {
			if err != nil || len(sh.Versions) != 1 {
				t.Fatal(sh, err)
			}
			keys = append(keys, sh.Key)
		}
		return keys
	}
	for slot, keys := range want {
		for from := range keys {
			if got := keysOf(s.Scan(2, slot, keys[from])); !slices.Equal(got, keys[from:]) {
				t.Fatalf("slot %d from %v: %v, want %v", slot, keys[from], got, keys[from:])
			}
			of := slices.DeleteFunc(slices.Clone(keys[from:]), func(k rfs.ShardKey) bool { return k.Inode != keys[from].Inode })
			if got := keysOf(s.ScanInode(2, slot, keys[from])); !slices.Equal(got, of) {
				t.Fatalf("slot %d from %v, of one inode: %v, want %v", slot, keys[from], got, of)
			}
		}
	}
	for range s.Scan(3, 0, rfs.ShardKey{}) {
		t.Error("a shard in an empty pool")
	}
}

// A full target refuses writes, keeps a reserve for repair, and accepts writes again after a delete.
func testNoSpace(t *testing.T, o chunkstore.Options) {
	o.Capacity, o.Reserve = 32<<20, 8<<20
	s := Open(t, o)
	p := make([]byte, 1<<20)
	n := 0
	var err error
	write := func(v chunkstore.Version) error {
		key := rfs.ShardKey{Inode: 1, Stripe: uint32(n)}
		if err := s.Put(key, v, p, CRCs(key, v, p)); err != nil {
			return err
		}
		n++
		return nil
	}
	for v := full(len(p), Tag(1)); err == nil; {
		err = write(v)
	}
	if !errors.Is(err, rfs.ErrNoSpace) || n != 24 {
		t.Fatal(n, "shards, then", err)
	}
	if u, err := s.Stat(); err != nil || u.Free != 0 || u.Used != 24<<20 {
		t.Error(u, err)
	}
	zeros := partial(Tag(2), chunkstore.Segment{Len: 1 << 19, Zero: true})
	must(t, s.Put(rfs.ShardKey{Inode: 1}, zeros, nil, nil)) // a truncation, to make space
	must(t, s.Abort(rfs.ShardKey{Inode: 1}, Tag(2), chunkstore.Partial))
	must(t, s.Sync(t.Context()))
	repair := full(len(p), Tag(1))
	repair.Repair = true
	owed := full(len(p), Tag(1))
	owed.Owed = true
	must(t, write(owed))
	for err = nil; err == nil; {
		err = write(repair)
	}
	if !errors.Is(err, rfs.ErrNoSpace) || n != 32 {
		t.Fatal(n, "shards with the reserve, then", err)
	}
	for i := range 10 {
		must(t, s.Abort(rfs.ShardKey{Inode: 1, Stripe: uint32(i)}, Tag(1), chunkstore.Full))
	}
	// The aborted extents are not free yet, so Put must run a Sync.
	must(t, write(full(len(p), Tag(1))))
	must(t, s.Delete(1))
	must(t, s.Sync(t.Context()))
	big := full(chunkstore.MaxPayload, Tag(1))
	p = make([]byte, chunkstore.MaxPayload)
	for range 6 { // all free runs have joined again
		must(t, write(big))
	}
}

func testBadArguments(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	one := []uint32{crc.Block(1, 0, 0, 0, []byte{1})}
	for what, c := range map[string]struct {
		v    chunkstore.Version
		p    []byte
		crcs []uint32
	}{
		"zero tag":            {full(1, rfs.Tag{}), []byte{1}, one},
		"no kind":             {chunkstore.Version{Tag: Tag(1)}, nil, nil},
		"payload too short":   {full(2, Tag(1)), []byte{1}, one},
		"no CRCs":             {full(1, Tag(1)), []byte{1}, nil},
		"partial of nothing":  {partial(Tag(1)), nil, nil},
		"empty segment":       {partial(Tag(1), chunkstore.Segment{Off: 3}), nil, nil},
		"segment wraps":       {partial(Tag(1), chunkstore.Segment{Off: 1<<32 - 1, Len: 2, Zero: true}), nil, nil},
		"too large":           {full(chunkstore.MaxPayload+1, Tag(1)), make([]byte, chunkstore.MaxPayload+1), make([]uint32, 1025)},
		"full with a segment": {chunkstore.Version{Tag: Tag(1), Kind: chunkstore.Full, Segments: make([]chunkstore.Segment, 1)}, nil, nil},
	} {
		wantErr(t, what, s.Put(testKey, c.v, c.p, c.crcs), rfs.ErrInvalid)
	}
	if _, err := s.Read(testKey, chunkstore.ReadAt{N: 10}, make([]byte, 9)); !errors.Is(err, rfs.ErrInvalid) {
		t.Error("read into too little:", err)
	}
}

// A store remembers completed writes even after their versions are gone, and across a restart.
func testWasComplete(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	p := Bytes(rand.New(rand.NewPCG(8, 8)), 5000)
	for i := range 3 {
		put(t, s, nil, testKey, full(len(p), Tag(i+1)), p)
	}
	commit(t, s, nil, testKey, Tag(1), chunkstore.Full)
	commit(t, s, nil, testKey, Tag(3), chunkstore.Full)
	other := testKey
	other.Stripe++
	put(t, s, nil, other, full(len(p), Tag(4)), p)
	commit(t, s, nil, other, Tag(4), chunkstore.Full)
	must(t, s.Drop(other, Tag(4), chunkstore.Full))
	must(t, s.Sync(t.Context()))
	retagged := Tag(1)
	retagged.HLC += 100
	for range 2 {
		if !s.WasComplete(Tag(1)) || !s.WasComplete(retagged) || !s.WasComplete(Tag(3)) {
			t.Error("a complete write is forgotten")
		}
		if s.WasComplete(Tag(4)) {
			t.Error("a write that its slot has given up cannot be repeated")
		}
		if s.WasComplete(Tag(2)) {
			t.Error("a write that was overtaken before it was complete was complete")
		}
		must(t, s.Close())
		s = Reopen(t, o)
	}
}

// A store that was closed reopens clean and with all its data. While it is open, a second Open or a Check fails.
func testReopen(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	m := NewModel()
	p := Bytes(rand.New(rand.NewPCG(7, 7)), 9000)
	put(t, s, m, testKey, full(len(p), Tag(1)), p)
	for range 2 {
		must(t, s.Close())
		s = Reopen(t, o)
		if !s.Clean() {
			t.Error("not clean:", s.Recovery())
		}
		mustCompare(t, s, m, testKey)
	}
	if _, err := chunkstore.Open(o); !errors.Is(err, chunkstore.ErrLocked) {
		t.Error("second open:", err)
	}
	if _, err := chunkstore.Check(t.Context(), o, chunkstore.CheckOptions{}); !errors.Is(err, chunkstore.ErrLocked) {
		t.Error("check of an open store:", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := s.Sync(ctx); err != nil && !errors.Is(err, context.Canceled) {
		t.Error("sync with a context that ended:", err)
	}
}
