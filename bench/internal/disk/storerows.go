package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/bench/internal/harness"
	"rfs/chunkstore"
	"rfs/internal/vfs/uring"
)

// storeRows are in the order in which they run. The first two need the store as filling has left it, and the last
// one removes half of its files.
var storeRows = []row[*store]{
	{"descriptors", (*store).descriptors},
	{"open", (*store).opening},
	{"index", (*store).index},
	{"reads", (*store).reads},
	{"streams", (*store).streams},
	{"removal", (*store).removal},
	{"discard", (*store).discard},
	{"space", (*store).space},
}

// payloadRows are the rows of a store that mean nothing without payload.
var payloadRows = []string{"reads", "streams", "discard"}

// sampleShards limits the shards that a row looks up or removes, so that its time does not grow with the store.
const sampleShards = 100_000

func (s *store) descriptors(context.Context) error {
	dir, err := filepath.EvalSymlinks(s.options.Dir)
	if err != nil {
		return err
	}
	links, err := filepath.Glob("/proc/self/fd/*")
	links = slices.DeleteFunc(links, func(link string) bool {
		path, _ := os.Readlink(link) // the descriptor may be closed by now
		return !strings.HasPrefix(path, dir)
	})
	s.Add("open files", float64(len(links)))
	return err
}

// opening opens the store after a power cut and after a shutdown. All writes were synced before.
func (s *store) opening(context.Context) error {
	if err := s.reopen("after a power cut", s.cutPower); err != nil {
		return err
	}
	return s.reopen("after a shutdown", s.close)
}

func (s *store) reopen(when string, end func() error) error {
	if err := end(); err != nil {
		return err
	}
	c, err := s.coldCostOf(s.open)
	if err != nil {
		return err
	}
	s.Add(when+": time, s", c.time.Seconds())
	s.Add(when+": CPU time, s", c.CPU.Seconds())
	return nil
}

func liveHeap() float64 {
	var m runtime.MemStats
	runtime.GC()
	runtime.GC() // a sync.Pool keeps its objects over one collection
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// index measures the memory of a store, and what a read costs once the index is in that memory.
func (s *store) index(ctx context.Context) error {
	// Opening moves the last changes from the log into the index's tables.
	if err := errors.Join(s.close(), s.open(), s.close()); err != nil {
		return err
	}
	closed, onDisk := liveHeap(), 0.0
	eachFile(s.options.Dir+"/index", func(f *os.File) {
		if info, err := f.Stat(); err == nil && filepath.Ext(f.Name()) == ".sst" {
			onDisk += float64(info.Size())
		}
	})
	if err := s.open(); err != nil {
		return err
	}
	_, bytes := sizeOf(s.files)
	s.Add("heap of the store when opened, MB", (liveHeap()-closed)/1e6)
	s.Add("on the disk, MB a TB", onDisk/bytes*1e6)
	sample := s.sample()
	if err := s.warmIndex(ctx, sample); err != nil {
		return err
	}
	_, bytes = sizeOf(sample)
	s.Add("in the cache, MB a TB", float64(s.options.IndexCache.Size())/bytes*1e6)
	if s.NoPayload {
		return nil
	}
	return s.coldReads(ctx, newPicker(sample))
}

// sample returns the newest files, with about sampleShards shards. They are neighbours in the index.
func (s *store) sample() []file {
	from := len(s.files)
	for shards := 0; from > 0 && shards < sampleShards; shards += s.files[from].shards {
		from--
	}
	return s.files[from:]
}

// A picker chooses random blocks of some files, from each shard equally often.
type picker struct {
	files []file
	ends  []int // for each file, the number of shards up to its end
}

func newPicker(files []file) picker {
	p, shards := picker{files: files}, 0
	for _, f := range files {
		shards += f.shards
		p.ends = append(p.ends, shards)
	}
	return p
}

// block returns the shard and the offset of the nth choice.
func (p picker) block(n int) (rfs.ShardKey, int) {
	rng := rand.NewPCG(uint64(n), uint64(n))
	shard := 1 + int(rng.Uint64()>>1)%p.ends[len(p.ends)-1]
	i, _ := slices.BinarySearch(p.ends, shard)
	key, v := p.files[i].shard(p.ends[i] - shard)
	return key, int(rng.Uint64()%uint64(v.Length/block)) * block
}

// coldReads reads one block at a time. It reads so few that they hardly share a page of checksums, which covers 4 MiB.
func (s *store) coldReads(ctx context.Context, p picker) error {
	_, bytes := sizeOf(p.files)
	var n float64
	c, err := s.coldCostOf(func() (err error) {
		n, err = s.repeat(ctx, max(int(bytes)/(16*mib), 16), 1, func(_, i int) error {
			key, off := p.block(i)
			return s.read(key, off, s.buffers[:block], nil)
		})
		return err
	})
	if err != nil {
		return err
	}
	s.Add(coldTime, microsEach(c.time, n))
	s.Add("a cold 4 KiB: reads of the device", c.reads/n)
	s.Add("a cold 4 KiB: KiB read", c.read/1024/n)
	return nil
}

// reads reads at random. It stops after a tenth of the blocks, so that few of them can come from the page cache.
func (s *store) reads(ctx context.Context) error {
	p := newPicker(s.sample())
	if err := s.warmIndex(ctx, p.files); err != nil {
		return err
	}
	_, bytes := sizeOf(p.files)
	const batch = 64 // as in a server
	reads, sums := make([]chunkstore.BatchRead, readDepth), make([]uint32, readDepth)
	readBatch := func(worker, n int) (err error) {
		from := worker * batch
		for i := from; i < from+batch; i++ {
			key, off := p.block(n*readDepth + i)
			at := chunkstore.ReadAt{Off: uint32(off), N: block, CRCs: sums[i : i+1 : i+1]}
			reads[i] = chunkstore.BatchRead{Key: key, At: at, Dst: s.buffers[i*block:][:block]}
		}
		s.ReadBatch(reads[from : from+batch])
		for i := from; i < from+batch && err == nil; i++ {
			err = checkRead(reads[i].Key, block, reads[i].Result.N, reads[i].Err)
		}
		return err
	}
	var n float64
	enters := uring.Enters()
	c, err := s.coldCostOf(func() (err error) {
		n, err = s.repeat(ctx, max(int(bytes)/block/batch/10, 1), readDepth/batch, readBatch)
		n *= batch
		return err
	})
	if err != nil {
		return err
	}
	s.note("The store reads with %v.", s.ReadMethod())
	s.Add(readsRate, c.rate(n))
	s.Add(atDevice, c.rate(c.queued))
	s.Add("reads of the device for each", c.reads/n)
	s.Add("system calls for each", (float64(c.Syscalls)+float64(uring.Enters()-enters))/n)
	s.Add("CPU time for each, us", microsEach(c.CPU, n))
	return nil
}

// streams writes shards of 1 MiB into the free space, and reads them back.
func (s *store) streams(ctx context.Context) error {
	files := s.newFiles(s.MiB, mib)
	written, err := s.costOf(func() (err error) {
		files, err = s.write(ctx, files)
		return errors.Join(err, s.Sync(ctx))
	})
	if err != nil {
		return err
	}
	var sums [streamDepth][mib / block]uint32
	read, err := s.coldCostOf(func() error {
		return spread(ctx, len(files), streamDepth, func(worker, i int) error {
			key, _ := files[i].shard(0)
			return s.read(key, 0, s.buffers[worker*mib:][:mib], sums[worker][:])
		})
	})
	if err != nil {
		return err
	}
	s.addStreams(written, read, float64(len(files))*mib)
	return s.remove(ctx, files)
}

func (r *run) addStreams(written, read cost, bytes float64) {
	r.Add(writeRate, written.rate(bytes)/1e6)
	r.Add(readRate, read.rate(bytes)/1e6)
	r.Add("bytes written for a byte", written.written/bytes)
	r.Add("bytes read for a byte", read.read/bytes)
	r.Add("CPU time to write, s/GiB", written.CPU.Seconds()/bytes*(1<<30))
	r.Add("CPU time to read, s/GiB", read.CPU.Seconds()/bytes*(1<<30))
}

// removal removes files whose index entries are in the cache. A synced write follows each file, and so shares a flush
// with its removal.
func (s *store) removal(ctx context.Context) error {
	files := s.takeFiles(max(len(s.sample())/5, 1))
	if err := s.warmIndex(ctx, files); err != nil {
		return err
	}
	var alone, beside []time.Duration
	var busy time.Duration
	small := s.newFile(2*len(files), block, block)
	syncedWrite := func(times *[]time.Duration) error {
		d, err := timeOf(func() error { return errors.Join(s.put(small, len(alone)+len(beside), nil), s.Sync(ctx)) })
		*times = append(*times, d)
		return err
	}
	c, err := s.coldCostOf(func() error {
		return spread(ctx, len(files), 1, func(_, i int) error {
			d, err := timeOf(func() error { return s.Delete(files[i].inode) })
			if busy += d; err != nil || files[i].shards < s.fileShards()/2 { // small files go with the next large one
				return err
			}
			return errors.Join(syncedWrite(&beside), syncedWrite(&alone))
		})
	})
	if err != nil {
		return err
	}
	shards, _ := sizeOf(files)
	s.Add(syncTime, microsEach(harness.MedianOf(alone), 1))
	s.Add("the same after a file's removal, us", microsEach(harness.MedianOf(beside), 1))
	s.Add("reads of the device for a shard", c.reads/shards)
	s.Add("time for a shard, us", microsEach(busy, shards))
	return s.remove(ctx, []file{small})
}

// fillUp tries to fill the space that the store reports as free, with shards of 1 MiB. It also returns that report.
func (s *store) fillUp(ctx context.Context) (files []file, u chunkstore.Usage, err error) {
	if u, err = s.Stat(); err != nil {
		return nil, u, err
	}
	for left := int(u.Free / mib); left > 0; left -= s.fileShards() {
		files = append(files, s.newFile(min(left, s.fileShards()), mib, mib))
	}
	files, err = s.write(ctx, files)
	return files, u, errors.Join(err, s.Sync(ctx))
}

// discard frees all free space anew, and counts the discards that reach the device. It waits three times as long as
// other rows, because the store leaves freed space alone for half a minute.
func (s *store) discard(ctx context.Context) error {
	files, _, err := s.fillUp(ctx)
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Progress, "%v: waiting %v for discards\n", s.Column, 3*s.Settle)
	c, err := s.costOf(func() error { return cmp.Or(s.remove(ctx, files), wait(ctx, 3*s.Settle)) })
	if err != nil {
		return err
	}
	_, bytes := sizeOf(files)
	s.Add("bytes discarded for a freed byte", c.discarded/bytes)
	return nil
}

// space fills the store up after a purge.
func (s *store) space(ctx context.Context) error {
	if err := s.purge(ctx); err != nil {
		return err
	}
	files, u, err := s.fillUp(ctx)
	if err != nil {
		return err
	}
	_, payload := sizeOf(s.files)
	_, written := sizeOf(files)
	s.Add("bytes used for a byte", float64(u.Used)/payload)
	s.Add("free space that can be written, %", 100*written/float64(u.Free))
	return s.remove(ctx, files)
}
