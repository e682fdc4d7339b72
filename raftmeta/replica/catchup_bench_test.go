package replica

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/state"
	"rfs/transport"
	"rfs/transport/wire"
)

// BenchmarkCatchUp brings back a replica that needs a snapshot, while 8 callers make directories as fast as they can.
// When it has half of the state, it stops for 3 s. In the end its state must equal the leader's. The results are the
// bytes that were sent and that the replica wrote to its disk, as multiples of the state's pairs.
//
//	go test ./raftmeta/replica -run - -bench CatchUp -benchtime 1x
func BenchmarkCatchUp(b *testing.B) {
	for _, files := range []int{1e6, 1e7} {
		b.Run(fmt.Sprint("files=", files), func(b *testing.B) { benchCatchUp(b, files) })
	}
}

func benchCatchUp(b *testing.B, files int) {
	var sent atomic.Int64
	top, written := b.TempDir(), map[string]*atomic.Int64{}
	c := began(b, 3, func(o *Options) {
		o.Dir, o.LogEntries = filepath.Join(top, filepath.Base(o.Addr.Address)), 500
		written[o.Dir] = cmp.Or(written[o.Dir], new(atomic.Int64))
		o.FS = countingFS{vfs.Default, written[o.Dir]}
		o.Transport = metatest.Tap(o.Transport, func(_ transport.Addr, call metatest.Call) metatest.Call {
			return func(ctx context.Context, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
				rep, err := call(ctx, op, hdr, src, dst)
				if op == wire.OpSnapshot && err == nil {
					sent.Add(int64(len(src.Bytes())))
				}
				return rep, err
			}
		})
	})
	c.sync = true
	size, ctx := c.plant(files), c.CtxFor(time.Hour)
	await := func(done func() bool) {
		for !done() {
			metatest.OK(b, ctx.Err())
			time.Sleep(10 * time.Millisecond)
		}
	}
	stats := func(i int) Stats { return c.Replicas[i].R.Stats() }
	made, stop := c.keepBusy(ctx)
	defer stop()
	await(func() bool { return stats(0).LogFirst > 500 && stats(1).LogFirst > 500 })

	b.ResetTimer()
	before, term, cpu := made.Load(), stats(0).Term, cpuTime()
	c.Start(2, false)
	await(func() bool { return sent.Load() > size/2 })
	c.Stop(2)
	time.Sleep(3 * time.Second)
	c.Start(2, false)
	await(func() bool { return stats(0).Applied <= stats(2).Applied+100 })
	b.StopTimer()
	b.ReportMetric((cpuTime() - cpu).Seconds(), "cpu-s")
	b.ReportMetric(float64(made.Load()-before), "commands")
	b.ReportMetric(float64(stats(0).Term-term), "elections")
	b.ReportMetric(float64(size>>20), "state-MiB")
	b.ReportMetric(float64(sent.Load())/float64(size), "sent")
	b.ReportMetric(float64(written[c.Replicas[2].R.opts.Dir].Load())/float64(size), "written")

	stop()
	c.level(2)
	mine, theirs := c.Replicas[2].R.st.View(), c.Replicas[c.Leader()].R.st.View()
	if x, y := checksumOf(b, mine), checksumOf(b, theirs); x != y {
		b.Errorf("its state has the checksum %x, and the leader's %x", x, y)
	}
}

// keepBusy makes directories until stop is called.
func (c *cluster) keepBusy(ctx context.Context) (made *atomic.Int64, stop func()) {
	var wg sync.WaitGroup
	var stopped atomic.Bool
	cl, made := c.session(attr.Events{}), new(atomic.Int64)
	for range 8 {
		wg.Go(func() {
			for !stopped.Load() {
				if _, err := cl.Mkdir(ctx, rfs.RootInode, fmt.Sprint("d", made.Add(1)), 0o755, 0, 0); err != nil {
					c.T.Error(err)
					return
				}
			}
		})
	}
	return made, func() { stopped.Store(true); wg.Wait() }
}

// checksumOf closes the view.
func checksumOf(t testing.TB, v state.View) uint32 {
	defer v.Close()
	h := crc32.NewIEEE()
	var body []byte
	for at := v.First(); at != nil; h.Write(body) {
		var err error
		body, _, at, err = v.Chunk(at, body[:0])
		metatest.OK(t, err)
	}
	return h.Sum32()
}

// plant stops replica 2, and adds the entries and inodes of files to the stores of the others, which commands would
// take much longer to do. No path leads to these files. It returns the bytes of their pairs in a snapshot.
func (c *cluster) plant(files int) (size int64) {
	cl := c.session(attr.Events{})
	model := metatest.Must[attr.OpenResult](c.T)(cl.Create(c.Ctx(), rfs.RootInode, "f", attr.CreateSpec{Mode: 0o644}))
	metatest.OK(c.T, cl.Close(c.Ctx()))
	for i := range 3 {
		c.level(i)
	}
	c.Stop(2)
	var dbs []*pebble.DB
	for i, s := range c.Replicas[:2] {
		c.Stop(i)
		dbs = append(dbs, metatest.Must[*pebble.DB](c.T)(pebble.Open(s.R.opts.Dir, &pebble.Options{})))
		metatest.OK(c.T, dbs[i].Compact(c.Ctx(), []byte{0}, []byte{255}, false))
	}
	key := func(kind byte, n uint64) []byte { return binary.BigEndian.AppendUint64([]byte{state.HalfA, kind}, n) }
	inode := slices.Clone(metatest.Must[[]byte](c.T)(state.Get(dbs[0], key('i', uint64(model.Attr.Inode)))))
	rng := rand.New(rand.NewPCG(1, 1))
	for from := uint64(1 << 40); from < 1<<40+uint64(files); from += plantStep {
		size += c.plantTable(dbs, from, func(n uint64) (k, v []byte) { // 1 000 in a directory
			k = binary.BigEndian.AppendUint64(key('d', n/1000), n%1000<<50|rng.Uint64()>>14)
			return k, fmt.Appendf(binary.LittleEndian.AppendUint64([]byte{1, 8}, n), "rank%d.dat", rng.Uint32())
		})
		size += c.plantTable(dbs, from, func(n uint64) (k, v []byte) {
			for at := 32; at < 72; at += 8 { // so that they compress no better than real sizes and times
				binary.LittleEndian.PutUint32(inode[at:], rng.Uint32())
			}
			return key('i', n), inode
		})
	}
	for i, db := range dbs {
		metatest.OK(c.T, db.Close())
		c.Start(i, false)
	}
	return size
}

// plantStep is the number of pairs in a table.
const plantStep = 250_000

func (c *cluster) plantTable(dbs []*pebble.DB, from uint64, pair func(uint64) (k, v []byte)) (size int64) {
	path := filepath.Join(c.Dir, "table")
	f := metatest.Must[vfs.File](c.T)(vfs.Default.Create(path, vfs.WriteCategoryUnspecified))
	o := sstable.WriterOptions{
		TableFormat: dbs[0].TableFormat(), BlockSize: 16 << 10, FilterPolicy: bloom.FilterPolicy(10),
	}
	w := sstable.NewWriter(objstorageprovider.NewFileWritable(f), o)
	for n := range uint64(plantStep) {
		k, v := pair(from + n)
		if err := w.Set(k, v); err != nil {
			c.T.Fatal(err)
		}
		size += int64(5 + len(k) + len(v))
	}
	metatest.OK(c.T, w.Close())
	for _, db := range dbs {
		metatest.OK(c.T, os.Link(path, path+".link"))
		metatest.OK(c.T, db.Ingest(c.Ctx(), []string{path + ".link"}))
	}
	return size
}

// countingFS counts the bytes that are appended to its files.
type countingFS struct {
	vfs.FS
	n *atomic.Int64
}

type countingFile struct {
	vfs.File
	n *atomic.Int64
}

func (fs countingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return countingFile{f, fs.n}, err
}

func (fs countingFS) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.ReuseForWrite(from, to, c)
	return countingFile{f, fs.n}, err
}

func (f countingFile) Write(p []byte) (int, error) {
	f.n.Add(int64(len(p)))
	return f.File.Write(p)
}
