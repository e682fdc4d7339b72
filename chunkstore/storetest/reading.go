package storetest

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/vfs"
)

// A shard of each size class, written from aligned memory, comes back whole,
// in parts, and checksummed.
func testFull(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	rng := rand.New(rand.NewPCG(1, 1))
	for i, n := range []int{0, 1, 4095, 4096, 4097, 64 << 10, 128<<10 + 3, 640 << 10, 1 << 20, chunkstore.MaxPayload} {
		key := rfs.ShardKey{Inode: 9, Stripe: uint32(i)}
		p := Aligned(n)
		copy(p, Bytes(rng, n))
		putComplete(t, s, nil, key, full(n, Tag(1)), p)
		for range 10 {
			off := rng.IntN(n + 1)
			mustRead(t, s, key, p, off, rng.IntN(n-off+5000))
		}
		mustRead(t, s, key, p, 0, n)
		mustRead(t, s, key, p, 0, n+10)
	}
}

// mustRead reads n bytes at off, alone and in a batch, and checks them against want, the contents of the whole shard.
func mustRead(t testing.TB, s *chunkstore.Store, key rfs.ShardKey, want []byte, off, n int) {
	t.Helper()
	at := chunkstore.ReadAt{Off: uint32(off), N: uint32(n)}
	reads := []chunkstore.BatchRead{{Key: key, At: at, Dst: Aligned(n)}, {Dst: Aligned(n)}}
	s.ReadBatch(reads[:1])
	reads[1].Result, reads[1].Err = s.Read(key, at, reads[1].Dst)
	want = want[min(off, len(want)):min(off+n, len(want))]
	for _, r := range reads {
		must(t, r.Err)
		if !bytes.Equal(r.Dst[:r.Result.N], want) {
			t.Fatalf("read %v %d+%d: %d bytes, want %d, or other bytes", key, off, n, r.Result.N, len(want))
		}
		if crcs := RangeCRCs(key, key.Shard, uint32(off), want); !slices.Equal(r.Result.CRCs, crcs) {
			t.Fatalf("read %v %d+%d: CRCs %x, want %x", key, off, n, r.Result.CRCs, crcs)
		}
	}
}

// Aligned returns n bytes of a page-aligned buffer, as the arena's are.
func Aligned(n int) []byte {
	b := make([]byte, n+vfs.DirectAlign)
	for !vfs.Aligned(b[:0], 0) {
		b = b[1:]
	}
	return b[:n:n]
}

// Random overlays lie over each other, over a base and beyond it, and punch holes. A read returns
// the same bytes as an array with the same writes.
func testReadMerged(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 2))
		key := rfs.ShardKey{Inode: rfs.InodeID(100 + seed), Shard: 2}
		m := NewModel()
		for i := range 12 {
			v, p := RandomVersion(rng, key, Tag(i+1), 40000, 4)
			putComplete(t, s, m, key, v, p)
			data, _ := Merged(m.Now()[key], key.Shard, key.Shard)
			for range 4 {
				off := rng.IntN(40000)
				mustRead(t, s, key, data, off, rng.IntN(20000))
			}
			mustRead(t, s, key, data, 0, 50000)
		}
		mustCompare(t, s, m, key)
	}
}

// Read reports a version that is not known complete if it may change the range, and only then.
func testUnresolved(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	put(t, s, nil, testKey, full(20000, Tag(1)), make([]byte, 20000))
	unresolved := func(off, n uint32, want rfs.Tag) {
		t.Helper()
		res, err := s.Read(testKey, chunkstore.ReadAt{Off: off, N: n}, make([]byte, n))
		if err != nil || res.Unresolved != want {
			t.Errorf("read %d+%d: unresolved %v, want %v, %v", off, n, res.Unresolved, want, err)
		}
	}
	unresolved(0, 10, Tag(1))
	commit(t, s, nil, testKey, Tag(1), chunkstore.Full)
	put(t, s, nil, testKey, partial(Tag(2), chunkstore.Segment{Shard: 1, Off: 100, Len: 50}), make([]byte, 50))
	put(t, s, nil, testKey, partial(Tag(3), chunkstore.Segment{Shard: 1, Off: 120, Len: 9000, Zero: true}), nil)
	unresolved(0, 100, rfs.Tag{})
	unresolved(0, 101, Tag(2))
	unresolved(119, 1, Tag(2))
	unresolved(0, 200, Tag(3))
	unresolved(9120, 100, rfs.Tag{})
	commit(t, s, nil, testKey, Tag(2), chunkstore.Partial)
	unresolved(0, 101, rfs.Tag{})
	commit(t, s, nil, testKey, Tag(3), chunkstore.Partial)
	unresolved(0, 200, rfs.Tag{})

	other := rfs.ShardKey{Inode: 0x18, Shard: 1}
	put(t, s, nil, other, partial(Tag(1), chunkstore.Segment{Shard: 1, Off: 65536, Len: 50}), make([]byte, 50))
	if res, err := s.Read(other, chunkstore.ReadAt{N: 10}, make([]byte, 10)); res.Length != 65586 || err != nil {
		t.Errorf("a shard with bytes up to 65586, not complete yet, has length %d, %v", res.Length, err)
	}

	fold := full(20000, Tag(3))
	must(t, s.FoldLocal(testKey, fold))
	unresolved(0, 200, rfs.Tag{}) // a fold has no new content
	if res, err := s.Read(testKey, chunkstore.ReadAt{Exact: Tag(3), N: 10}, make([]byte, 10)); err != nil || res.Base != Tag(3) {
		t.Error("exact read of a prepared fold:", res, err)
	}
	if _, err := s.Read(testKey, chunkstore.ReadAt{Exact: Tag(7), N: 10}, make([]byte, 10)); !errors.Is(err, chunkstore.ErrGone) {
		t.Error("exact read of what is not there:", err)
	}
}

// A parity target returns, for each data shard, the bytes that overlays changed.
func testOverlays(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	const k, size = 3, 30000
	for seed := range uint64(10) {
		rng := rand.New(rand.NewPCG(seed, 4))
		key := rfs.ShardKey{Inode: rfs.InodeID(seed + 1), Shard: k}
		m := NewModel()
		for i := range 10 {
			v, p := RandomVersion(rng, key, Tag(i+1), size, k)
			putComplete(t, s, m, key, v, p)
			shard := uint8(rng.IntN(k))
			off := rng.IntN(size)
			checkOverlays(t, s, m, key, shard, off, rng.IntN(size-off+1))
		}
	}
}

func checkOverlays(t *testing.T, s *chunkstore.Store, m *Model, key rfs.ShardKey, shard uint8, off, n int) {
	t.Helper()
	dst := make([]byte, n)
	res, err := s.Overlays(key, shard, uint32(off), uint32(n), dst)
	must(t, err)
	vs := Visible(m.Now()[key])
	if tag := vs[len(vs)-1].Tag; res.Tag != tag || !res.Unresolved.IsZero() {
		t.Fatalf("overlays at %v, want %v; unresolved %v", res.Tag, tag, res.Unresolved)
	}
	data, written := Merged(vs, key.Shard, shard)
	got, has := make([]byte, n), make([]bool, n)
	p := dst[:res.N]
	var crcs []uint32
	for _, g := range res.Segments {
		for i := g.Off; i < g.Off+g.Len; i++ {
			has[int(i)-off] = true
		}
		if !g.Zero {
			copy(got[int(g.Off)-off:], p[:g.Len])
			crcs = append(crcs, RangeCRCs(key, shard, g.Off, p[:g.Len])...)
			p = p[g.Len:]
		}
	}
	if !slices.Equal(crcs, res.CRCs) {
		t.Fatal("CRCs of overlays differ")
	}
	for i := range n {
		at := off + i
		if at >= len(data) {
			if has[i] {
				t.Fatalf("byte %d of shard %d, which nothing wrote, is there", at, shard)
			}
		} else if has[i] != written[at] || got[i] != data[at] {
			t.Fatalf("byte %d of shard %d: written %v %d, want %v %d", at, shard, has[i], got[i], written[at], data[at])
		}
	}
}

// A fold has the bytes that readers saw before. Once it is complete, the versions that it was made of are gone.
func testFold(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	rng := rand.New(rand.NewPCG(5, 5))
	m := NewModel()
	for i := range 8 {
		v, p := RandomVersion(rng, testKey, Tag(i+1), 60000, 4)
		putComplete(t, s, m, testKey, v, p)
	}
	seg := chunkstore.Segment{Shard: testKey.Shard, Off: 17, Len: 5000}
	putComplete(t, s, m, testKey, partial(Tag(9), seg), Bytes(rng, 5000))
	data, _ := Merged(m.Now()[testKey], testKey.Shard, testKey.Shard)
	put(t, s, m, testKey, partial(Tag(10), seg), Bytes(rng, 5000)) // above the fold
	fold := full(len(data), Tag(9))
	must(t, s.FoldLocal(testKey, fold))
	commit(t, s, nil, testKey, Tag(9), chunkstore.Full)
	vs, err := s.Versions(testKey)
	if err != nil || len(vs) != 2 || !vs[0].Fold || vs[0].Kind != chunkstore.Full || vs[1].Tag != Tag(10) {
		t.Fatal(vs, err)
	}
	if !slices.Equal(vs[0].CRCs(), RangeCRCs(testKey, testKey.Shard, 0, data)) {
		t.Error("CRCs of the fold differ")
	}
	for _, x := range []struct {
		from  uint32
		above rfs.Tag
		most  int
		want  []uint32
	}{{0, Tag(8), 10, []uint32{testKey.Stripe}}, {0, Tag(8), 1, []uint32{testKey.Stripe}}, {0, Tag(9), 10, nil}, {testKey.Stripe + 1, Tag(8), 10, nil}} {
		if got, err := s.Folds(testKey.Inode, x.from, x.above, x.most); !slices.Equal(got, x.want) || err != nil {
			t.Errorf("stripes from %d on with folds above %v: %v, %v; want %v", x.from, x.above, got, err, x.want)
		}
	}
	buf := make([]byte, len(data))
	if _, n, err := s.ReadVersion(testKey, Tag(9), chunkstore.Full, buf); err != nil || !bytes.Equal(buf[:n], data) {
		t.Error("bytes of the fold differ", err)
	}
	wantErr(t, "fold over a version that is not complete", s.FoldLocal(testKey, full(len(data), Tag(10))), rfs.ErrUnavailable)
}

// Read reports a corrupt block, while the other blocks stay readable. A repair fixes the block.
func testCorrupt(t *testing.T, o chunkstore.Options) {
	s := Open(t, o)
	m := NewModel()
	p := Bytes(rand.New(rand.NewPCG(6, 6)), 5*4096)
	putComplete(t, s, m, testKey, full(len(p), Tag(1)), p)
	must(t, s.Sync(t.Context()))
	rot(t, o, p[2*4096:3*4096])

	_, err := s.Read(testKey, chunkstore.ReadAt{N: uint32(len(p))}, make([]byte, len(p)))
	var bad *chunkstore.CorruptError
	if !errors.As(err, &bad) || !errors.Is(err, rfs.ErrCorrupt) || bad.Block != 2 || bad.Key != testKey {
		t.Fatal("read of a rotten block:", err)
	}
	if s.Stats().CRCFailures != 1 {
		t.Error("not counted:", s.Stats())
	}
	mustRead(t, s, testKey, p, 0, 2*4096)
	mustRead(t, s, testKey, p[:], 3*4096, 2*4096)
	if _, err := s.Read(testKey, chunkstore.ReadAt{Off: 2*4096 + 5, N: 1}, make([]byte, 1)); !errors.Is(err, rfs.ErrCorrupt) {
		t.Error("read of one byte of it:", err)
	}

	before, err := s.Stat()
	must(t, err)
	v := full(len(p), Tag(1))
	v.Repair = true
	put(t, s, m, testKey, v, p)
	mustCompare(t, s, m, testKey)
	wantUsed(t, s, "the bad copy still takes space", before.Used)
}

// rot finds the bytes p in the first segment's data file, and flips one of their bits.
func rot(t testing.TB, o chunkstore.Options, p []byte) {
	t.Helper()
	name := o.Dir + "/segments/00000000.data"
	all, err := vfs.ReadFile(o.FS, name)
	must(t, err)
	at := bytes.Index(all, p)
	if at < 0 {
		t.Fatal("bytes are not in the segment")
	}
	f, err := o.FS.Open(name, vfs.ReadWrite)
	must(t, err)
	defer f.Close()
	if _, err := f.WriteAt([]byte{p[100] ^ 4}, int64(at)+100); err != nil {
		t.Fatal(err)
	}
}
