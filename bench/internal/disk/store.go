package disk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/crc"
	"rfs/internal/vfs"
)

const (
	streamDepth = 8   // shards that are written or read at a time
	readDepth   = 128 // reads of 4 KiB at a time
	// indexCache is large enough for the shards that the rows sample. The cache takes only the memory that it uses.
	indexCache = 512 * mib
)

// A store is a chunkstore that is 80% full, with the list of its files.
type store struct {
	*run
	*chunkstore.Store // nil while it is closed
	options           chunkstore.Options
	guard             *vfs.Guard

	shards  int    // of the new store
	files   []file // in the order of their inodes
	inodes  rfs.InodeID
	rng     *rand.Rand
	payload []byte   // each shard is a prefix of it
	buffers []byte   // a MiB for each reader of a stream
	noise   []uint32 // stands for the checksums if there is no payload; it does not compress either
}

// A file is the part of a file that one target stores. All of its shards have the same size, except for the last.
type file struct {
	inode              rfs.InodeID
	shards, size, last int
}

func (f file) bytes() int64 { return int64(f.shards-1)*int64(f.size) + int64(f.last) }

func (f file) length(i int) int {
	if i == f.shards-1 {
		return f.last
	}
	return f.size
}

// shard returns the file's shard i. Stripes, slots and tags vary as on one target of many, because regular ones would
// make the index smaller than it is at a site.
func (f file) shard(i int) (rfs.ShardKey, chunkstore.Version) {
	h := rand.NewPCG(uint64(f.inode), uint64(i)).Uint64()
	slot := rfs.SlotID(h % 128)
	key := rfs.ShardKey{Inode: f.inode, Stripe: uint32(i)*32 + uint32(h>>8)%32, Shard: uint8(slot % targets)}
	clock := 1<<60 + uint64(f.inode)<<28 + uint64(i)<<20 + h>>44
	return key, chunkstore.Version{
		Tag:  rfs.Tag{HLC: clock, Session: rfs.SessionID(1 + f.inode%1000), Seq: uint32(f.inode)<<13 + key.Stripe},
		Kind: chunkstore.Full, State: chunkstore.Complete, W: rfs.ShardSet{1<<targets - 1}, Length: uint32(f.length(i)), Pool: 1, Slot: slot,
	}
}

func sizeOf(files []file) (shards, bytes float64) {
	for _, f := range files {
		shards, bytes = shards+float64(f.shards), bytes+float64(f.bytes())
	}
	return shards, bytes
}

// capacity returns the size of a store that the shards fill to 80%, apart from a small store's reserve.
func (o Options) capacity(shards int) int64 {
	return int64(shards)*o.ShardSize*5/4 + chunkstore.MinCapacity
}

// storeSpace estimates the space of the largest store, or of fio's file.
func (o Options) storeSpace() int64 {
	shards, index := slices.Max(o.Shards), int64(400)
	if o.Rounds > 0 {
		index *= 3 // an aged store has more shards
	}
	if slices.Contains(o.Formats, 1) {
		index += o.ShardSize / 512
	}
	if o.NoPayload {
		return int64(shards) * index
	}
	return max(int64(shards)*index+o.capacity(shards), int64(o.MiB)*mib)
}

func (r *run) measureStores(ctx context.Context) error {
	rows := chosen(r.Options, "store", storeRows)
	if len(rows) == 0 {
		return nil
	}
	for _, shards := range r.Shards {
		for _, format := range r.Formats {
			if err := r.measureStore(ctx, Column{Subject: "store", Shards: shards, Format: format}, rows); err != nil {
				return err
			}
		}
	}
	return nil
}

// measureStore fills a new store, runs the rows, ages the store, and runs them again.
func (r *run) measureStore(ctx context.Context, column Column, rows []row[*store]) (err error) {
	// O_DIRECT needs aligned memory.
	memory, err := unix.Mmap(-1, 0, (1+streamDepth)*mib, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return os.NewSyscallError("mmap", err)
	}
	s := r.newStore(column, memory)
	defer func() { err = errors.Join(err, s.close(), unix.Munmap(memory), os.RemoveAll(s.options.Dir)) }()
	if err := chunkstore.Format(s.options); err != nil {
		return err
	}
	if err := s.open(); err != nil {
		return err
	}
	if err := s.fill(ctx, column.String(), s.largeFile); err != nil {
		return err
	}
	if err := measureRows(ctx, r, column, s, rows); err != nil || r.Rounds == 0 {
		return err
	}
	column.Aged = true
	for round := range r.Rounds {
		if err := s.purge(ctx); err != nil {
			return err
		}
		if err := s.fill(ctx, fmt.Sprintf("%v, round %d of %d", column, round+1, r.Rounds), s.mixedFile); err != nil {
			return err
		}
	}
	return measureRows(ctx, r, column, s, rows)
}

func (r *run) newStore(column Column, memory []byte) *store {
	s := &store{run: r, shards: column.Shards, rng: rand.New(rand.NewPCG(1, 1)), payload: memory[:mib], buffers: memory[mib:]}
	s.options = chunkstore.Options{
		Dir: r.work.Path("store"), FS: vfs.OS, ClusterID: rfs.NewUUID(), TargetID: rfs.NewUUID(),
		Capacity: r.capacity(s.shards), Log: slog.New(slog.DiscardHandler), Upgrade: column.Format == 2,
	}
	randomize(s.payload)
	if r.NoPayload {
		s.options.FS, s.noise = hollow{vfs.OS}, make([]uint32, 1<<20)
		for i := range s.noise {
			s.noise[i] = s.rng.Uint32()
		}
	}
	return s
}

// randomize fills p with bytes that no drive can compress.
func randomize(p []byte) { _, _ = rand.NewChaCha8([32]byte{}).Read(p) }

// open opens the store with empty caches, through a guard as in a daemon.
func (s *store) open() (err error) {
	s.guard, s.options.IndexCache = vfs.NewGuard(s.options.FS), pebble.NewCache(indexCache)
	o := s.options
	o.FS = s.guard
	s.Store, err = chunkstore.Open(o)
	return err
}

func (s *store) close() (err error) {
	if s.Store != nil {
		err = s.Close()
	}
	if s.options.IndexCache != nil {
		s.options.IndexCache.Unref()
	}
	s.Store, s.guard, s.options.IndexCache = nil, nil, nil
	return err
}

// cutPower ends the store without letting it write anything more.
func (s *store) cutPower() error {
	err := s.guard.End()
	_ = s.close() // it fails without its disk
	return errors.Join(err, forgetShutdown(s.options.Dir))
}

// forgetShutdown makes a target believe that it was not closed, and that its machine has restarted.
func forgetShutdown(dir string) error {
	return errors.Join(os.RemoveAll(dir+"/clean"), os.Remove(dir+"/boot"))
}

func (s *store) newFile(shards, size, last int) file {
	s.inodes++
	return file{s.inodes, shards, size, last}
}

// newFiles returns n files of one shard each.
func (s *store) newFiles(n, size int) []file {
	files := make([]file, n)
	for i := range files {
		files[i] = s.newFile(1, size, size)
	}
	return files
}

// fileShards is the number of shards of a large file. Even a small store gets 100 files.
func (s *store) fileShards() int { return min(s.shards/100, 100) }

func (s *store) largeFile() file {
	return s.newFile(s.fileShards(), int(s.ShardSize), int(s.ShardSize))
}

// mixedFile returns a file that ends in a shard of any size, more often a small one. Most files have only that shard.
// The others have about half of the bytes.
func (s *store) mixedFile() file {
	shards, size := 1, int(s.ShardSize)
	if s.rng.IntN(2*s.fileShards()) == 0 {
		shards += 1 + s.rng.IntN(s.fileShards())
	}
	return s.newFile(shards, size, block*(1+s.rng.IntN(max(size/block>>s.rng.IntN(3), 1))))
}

// takeFiles takes n random files off the list.
func (s *store) takeFiles(n int) (taken []file) {
	s.rng.Shuffle(len(s.files), func(i, j int) { s.files[i], s.files[j] = s.files[j], s.files[i] })
	taken, s.files = s.files[:n:n], s.files[n:]
	slices.SortFunc(s.files, func(a, b file) int { return cmp.Compare(a.inode, b.inode) })
	return taken
}

// purge removes a random half of the files.
func (s *store) purge(ctx context.Context) error { return s.remove(ctx, s.takeFiles(len(s.files)/2)) }

// fill adds files until the store has as much payload as when it was new, or refuses more.
func (s *store) fill(ctx context.Context, step string, next func() file) error {
	goal := float64(s.shards) * float64(s.ShardSize)
	_, have := sizeOf(s.files)
	var shown time.Time
	for have < goal {
		if time.Since(shown) > 5*time.Second {
			fmt.Fprintf(s.Progress, "%s: filling, %.0f%%\n", step, 100*have/goal)
			shown = time.Now()
		}
		var files []file
		for len(files) < 16*streamDepth && have < goal {
			f := next()
			files, have = append(files, f), have+float64(f.bytes())
		}
		stored, err := s.write(ctx, files)
		if err != nil {
			return err
		}
		if s.files = append(s.files, stored...); !slices.Equal(stored, files) {
			break
		}
	}
	return s.Sync(ctx)
}

// write stores several files at a time. It returns the files, or their beginnings, for which the store had space.
func (s *store) write(ctx context.Context, files []file) ([]file, error) {
	files = slices.Clone(files)
	var sums [streamDepth][mib / block]uint32
	err := spread(ctx, len(files), streamDepth, func(worker, n int) error {
		f := &files[n]
		for i := range f.shards {
			if err := s.put(*f, i, sums[worker][:0]); errors.Is(err, rfs.ErrNoSpace) {
				f.shards, f.last = i, f.size
				break
			} else if err != nil {
				return err
			}
		}
		return nil
	})
	return slices.DeleteFunc(files, func(f file) bool { return f.shards == 0 }), err
}

// put stores shard i of a file. The slice sums is an optional buffer.
func (s *store) put(f file, i int, sums []uint32) error {
	key, v := f.shard(i)
	payload := s.payload[:v.Length]
	if s.NoPayload {
		sums = s.noise[v.Tag.HLC%uint64(len(s.noise)/2):][:v.Length/block]
	} else {
		sums = crc.Of(key.Inode, key.Stripe, key.Shard).Append(sums, 0, payload)
	}
	return s.Put(key, v, payload, sums)
}

// read fills dst from a shard.
func (s *store) read(key rfs.ShardKey, off int, dst []byte, sums []uint32) error {
	got, err := s.Read(key, chunkstore.ReadAt{Off: uint32(off), N: uint32(len(dst)), CRCs: sums}, dst)
	return checkRead(key, len(dst), got.N, err)
}

// checkRead fails a short read. The store checks the bytes itself, but returns a missing shard as an empty one.
func checkRead(key rfs.ShardKey, want, got int, err error) error {
	if err == nil && got != want {
		return fmt.Errorf("a read of shard %v returned %d of %d bytes: %w", key, got, want, rfs.ErrCorrupt)
	}
	return err
}

// lookUp finds a shard in the index.
func (s *store) lookUp(key rfs.ShardKey) error {
	versions, err := s.Versions(key)
	if err == nil && len(versions) != 1 {
		return fmt.Errorf("shard %v has %d versions, not one: %w", key, len(versions), rfs.ErrCorrupt)
	}
	return err
}

// warmIndex looks up all shards of some files.
func (s *store) warmIndex(ctx context.Context, files []file) error {
	return spread(ctx, len(files), streamDepth, func(_, n int) (err error) {
		for i := 0; i < files[n].shards && err == nil; i++ {
			key, _ := files[n].shard(i)
			err = s.lookUp(key)
		}
		return err
	})
}

// remove deletes files, and frees their space.
func (s *store) remove(ctx context.Context, files []file) error {
	if err := spread(ctx, len(files), streamDepth, func(_, i int) error { return s.Delete(files[i].inode) }); err != nil {
		return err
	}
	return s.Sync(ctx)
}
