package chunkstore_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"rfs"
	"rfs/chunkstore"
	"rfs/chunkstore/storetest"
	"rfs/internal/base/invariants"
	"rfs/internal/vfs"
	"rfs/internal/vfs/uring"
)

const batchShard = 256 << 10

// A batchRig is a store of format 2 with shards of random bytes.
type batchRig struct {
	*chunkstore.Store
	t      *testing.T
	rng    *rand.Rand
	shards [][]byte
	tags   int
}

func newBatchRig(t *testing.T, fsys vfs.FS, dir string, shards int) *batchRig {
	o := storetest.Options(fsys, dir)
	o.Upgrade = true
	r := &batchRig{Store: storetest.Open(t, o), t: t, rng: rand.New(rand.NewPCG(1, 2)), shards: make([][]byte, shards)}
	for i := range shards {
		r.rewrite(i)
	}
	return r
}

func batchKey(i int) rfs.ShardKey { return rfs.ShardKey{Inode: 1, Stripe: uint32(i)} }

func (r *batchRig) rewrite(i int) {
	r.shards[i] = r.put(i, chunkstore.Version{Kind: chunkstore.Full, Length: batchShard}, batchShard)
}

func (r *batchRig) overlay(i int, off, n uint32) {
	v := chunkstore.Version{Kind: chunkstore.Partial, Segments: []chunkstore.Segment{{Off: off, Len: n}}}
	copy(r.shards[i][off:], r.put(i, v, int(n)))
}

func (r *batchRig) put(i int, v chunkstore.Version, n int) []byte {
	r.tags++
	v.Tag, v.State = storetest.Tag(r.tags), chunkstore.Complete
	p := storetest.Aligned(n)
	_, _ = rand.NewChaCha8([32]byte{byte(r.tags)}).Read(p)
	if err := r.Put(batchKey(i), v, p, storetest.CRCs(batchKey(i), v, p)); err != nil {
		r.t.Fatal(err)
	}
	return p
}

// blocks returns n reads of random blocks, of one shard after the other.
func (r *batchRig) blocks(n int) (reads []chunkstore.BatchRead) {
	for i := range n {
		at := chunkstore.ReadAt{Off: r.rng.Uint32N(batchShard/rfs.BlockSize) * rfs.BlockSize, N: rfs.BlockSize, CRCs: make([]uint32, 1)}
		reads = append(reads, chunkstore.BatchRead{Key: batchKey(i % len(r.shards)), At: at, Dst: storetest.Aligned(rfs.BlockSize)})
	}
	return reads
}

func (r *batchRig) whole(i int) []chunkstore.BatchRead {
	return []chunkstore.BatchRead{{Key: batchKey(i), At: chunkstore.ReadAt{N: batchShard}, Dst: storetest.Aligned(batchShard)}}
}

func (r *batchRig) check(reads []chunkstore.BatchRead) {
	for _, x := range reads {
		if x.Err != nil || !bytes.Equal(x.Dst[:x.Result.N], r.shards[x.Key.Stripe][x.At.Off:][:x.At.N]) {
			r.t.Errorf("%v at %d: wrong bytes, or %v", x.Key, x.At.Off, x.Err)
		}
	}
}

// A gatedDisk holds up the reads of payload and checksums while it has a gate, and counts them.
type gatedDisk struct {
	vfs.FS
	gate                   chan struct{}
	direct, buffered, sums atomic.Int32
}

type gatedFile struct {
	vfs.File
	disk  *gatedDisk
	count *atomic.Int32
}

func (d *gatedDisk) Create(name string) (vfs.File, error) {
	if _, err := d.FS.Create(name); err != nil {
		return nil, err
	}
	return d.Open(name, vfs.ReadWrite)
}

func (d *gatedDisk) Open(name string, m vfs.Mode) (vfs.File, error) {
	switch f, err := d.FS.Open(name, m); {
	case err == nil && strings.HasSuffix(name, "/sums"):
		return gatedFile{f, d, &d.sums}, nil
	case err != nil || !strings.HasSuffix(name, ".data"):
		return f, err
	case m == vfs.Direct:
		return gatedFile{f, d, &d.direct}, nil
	default:
		return gatedFile{f, d, &d.buffered}, nil
	}
}

func (f gatedFile) ReadAt(p []byte, off int64) (int, error) {
	if f.disk.gate != nil {
		f.count.Add(1)
		<-f.disk.gate
	}
	return f.File.ReadAt(p, off)
}

// readGated runs a batch, and calls meanwhile when it waits for the disk. It returns the numbers of direct reads, of
// buffered ones and of those of checksums: in that first round, and after it.
func (r *batchRig) readGated(d *gatedDisk, reads []chunkstore.BatchRead, meanwhile func()) (first, later [3]int32) {
	take := func() [3]int32 {
		synctest.Wait()
		return [3]int32{d.direct.Swap(0), d.buffered.Swap(0), d.sums.Swap(0)}
	}
	d.gate = make(chan struct{})
	go r.ReadBatch(reads)
	first = take()
	meanwhile()
	close(d.gate)
	later = take()
	r.check(reads)
	return first, later
}

func TestAReadWaitsForTheDiskOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &gatedDisk{FS: vfs.NewDisk(0)}
		r := newBatchRig(t, d, "/target", 16)
		expect := func(what string, reads []chunkstore.BatchRead, want [3]int32) {
			if first, later := r.readGated(d, reads, func() {}); first != want || later != [3]int32{} {
				t.Errorf("%s: reads of %v at once and %v later, want %v at once", what, first, later, want)
			}
		}
		expect("cold shards", r.blocks(16), [3]int32{16, 0, 16})
		expect("the same shards again", r.blocks(16), [3]int32{0, 16, 0})
		for i := range uint32(32) {
			r.overlay(0, 2*i*rfs.BlockSize, rfs.BlockSize)
		}
		expect("32 overlays", r.whole(0), [3]int32{32, 32, 1})
		expect("32 overlays again", r.whole(0), [3]int32{32, 32, 0})
	})
}

func TestABatchStartsAgainForAShardWhoseBlocksWereReused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &gatedDisk{FS: vfs.NewDisk(0)}
		r := newBatchRig(t, d, "/target", 3)
		_, later := r.readGated(d, r.blocks(3), func() {
			for range 2 {
				r.rewrite(1)
				if err := errors.Join(r.Sync(t.Context()), r.Checkpoint(), r.Sync(t.Context())); err != nil {
					t.Error(err)
				}
			}
		})
		if later != [3]int32{1, 0, 1} || r.Stats().CRCFailures != 0 {
			t.Errorf("reads of %v in the second round; %+v", later, r.Stats())
		}
	})
}

func TestAReadOfMoreFragmentsThanOneRoundTakes(t *testing.T) {
	r := newBatchRig(t, vfs.OS, t.TempDir(), 2)
	for i := range uint32(200) {
		r.overlay(0, i*1001, 10)
	}
	reads := append(r.blocks(3), r.whole(0)...)
	reads[0].Dst = nil
	r.ReadBatch(reads)
	if r.check(reads[1:]); !errors.Is(reads[0].Err, rfs.ErrInvalid) {
		t.Errorf("a read without a buffer: %v", reads[0].Err)
	}
}

func TestABatchSharesItsSystemCall(t *testing.T) {
	r := newBatchRig(t, vfs.NewGuard(vfs.OS), t.TempDir(), 8)
	if m := r.ReadMethod(); m != vfs.ByRing {
		t.Skipf("the temporary directory is read by %v", m)
	}
	reads, before := r.blocks(64), uring.Enters()
	// AllocsPerRun counts for the whole process, so any other goroutine could spoil a mean. Each call runs two
	// batches, of which the first is its warm-up.
	counts := make([]float64, 50)
	for i := range counts {
		counts[i] = testing.AllocsPerRun(1, func() { r.ReadBatch(reads) })
	}
	slices.Sort(counts)
	allocs := counts[len(counts)*9/10]
	r.check(reads)
	if n := uring.Enters() - before; n < 100 || n >= 6400/10 || allocs > 0 && !invariants.Enabled {
		t.Errorf("%d system calls for 6400 reads, and %v allocations for a batch", n, allocs)
	}
}
