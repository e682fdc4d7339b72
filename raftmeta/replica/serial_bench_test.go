package replica

import (
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"rfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
)

// A maker sends a replica the commands of a client that fills its own directory, without a network.
type maker struct {
	b          *testing.B
	r          *Replica
	nonce, seq uint64
	session    uint32
	dir        uint64
	numbers    attr.InodeRange
}

// makers starts a cluster of one replica on the disk, and returns clients of it.
func makers(b *testing.B, n int, tune func(*Options)) (*cluster, []*maker) {
	dir := b.TempDir()
	c, _ := cleanerCluster(b, 10, func(o *Options) { o.Dir, o.FS, o.SessionLease = dir, vfs.Default, time.Hour }, tune)
	all := make([]*maker, n)
	for i := range all {
		m := &maker{b: b, r: c.Replicas[c.Leader()].R, nonce: uint64(1 + i)}
		m.session = m.do(&metapb.Command{Op: &metapb.Command_OpenSession{OpenSession: &metapb.OpenSession{}}}).GetSession()
		mkdir := &metapb.Mknod{Parent: uint64(rfs.RootInode), Name: madeName(i), Mode: attr.TypeDir | 0o755}
		m.dir = m.do(&metapb.Command{Op: &metapb.Command_Mknod{Mknod: mkdir}}).GetAttr().GetInode()
		all[i] = m
	}
	return c, all
}

func madeName(i int) []byte { return fmt.Append(nil, "file.mdtest.", i) }

func (m *maker) do(cmd *metapb.Command) *metapb.Response {
	m.seq++
	cmd.Nonce, cmd.Seq, cmd.Ack, cmd.Session, cmd.Time = m.nonce, m.seq, m.seq, m.session, time.Now().UnixNano()
	rep := m.r.execute(m.b.Context(), cmd)
	for _, one := range append(rep.GetBatch(), rep) {
		if one.GetStatus() != 0 {
			m.b.Fatal(one)
		}
	}
	return rep
}

// create returns the command that makes file i.
func (m *maker) create(i int) *metapb.Command {
	op := &metapb.Create{Parent: m.dir, Name: madeName(i), Mode: 0o644, Uid: 1000, Gid: 1000, Excl: true}
	return &metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Create{Create: op}}
}

// made is create for a file of 4 KiB that the client has made under a delegation, with 32 files in a pack.
func (m *maker) made(i int) *metapb.Command {
	if m.numbers.Next == m.numbers.End {
		op := &metapb.Delegate{Numbers: attr.MaxNumbers}
		first := uint64(m.do(&metapb.Command{Op: &metapb.Command_Delegate{Delegate: op}}).GetOffset())
		m.numbers = attr.InodeRange{Next: first, End: first + attr.MaxNumbers}
	}
	cmd, ino := m.create(i), m.numbers.Next
	m.numbers.Next++
	place := &metapb.Place{Pack: uint64(attr.PackOf(rfs.InodeID(ino | 31))), Offset: int64(ino % 32 * 4096)}
	cmd.GetCreate().Made = &metapb.Made{Inode: ino}
	cmd.GetCreate().Commit = &metapb.Commit{Size: 4096, Mtime: cmd.GetTime(), Written: new(int64(4096)), Place: place}
	return cmd
}

func (m *maker) unlink(i int) *metapb.Command {
	op := &metapb.Unlink{Parent: m.dir, Name: madeName(i)}
	return &metapb.Command{Time: time.Now().UnixNano(), Op: &metapb.Command_Unlink{Unlink: op}}
}

// report sends n changes, 256 at a time.
func (m *maker) report(n int, change func(int) *metapb.Command) {
	for i := 0; i < n; {
		op := &metapb.Batch{}
		for ; i < n && len(op.Commands) < 256; i++ {
			op.Commands = append(op.Commands, change(i))
		}
		m.do(&metapb.Command{Op: &metapb.Command_Batch{Batch: op}})
	}
}

func together(all []*maker, f func(*maker)) {
	var wg sync.WaitGroup
	for _, m := range all {
		wg.Go(func() { f(m) })
	}
	wg.Wait()
}

// BenchmarkApply measures the CPU time of a change: that of the whole process, and the part that batches take one after
// the other, under the state's lock. With -cpuprofile, the functions loop, applier and writer show the three serial
// stages.
//
//	go test ./raftmeta/replica -run - -bench 'Apply$' -benchtime 1x
func BenchmarkApply(b *testing.B) {
	measure := func(name string, clients, each int, before, work func(m *maker, n int)) {
		b.Run(name, func(b *testing.B) {
			var serial atomic.Int64
			_, all := makers(b, clients, func(o *Options) {
				o.applying = func() func() {
					runtime.LockOSThread()
					began := threadTime()
					return func() {
						serial.Add(int64(threadTime() - began))
						runtime.UnlockOSThread()
					}
				}
			})
			together(all, func(m *maker) { before(m, each*b.N) })
			serial.Store(0)
			cpu, n := cpuTime(), float64(clients*each*b.N)
			b.ResetTimer()
			together(all, func(m *maker) { work(m, each*b.N) })
			b.StopTimer()
			b.ReportMetric(float64(serial.Load())/1000/n, "apply-us/change")
			b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/n, "cpu-us/change")
		})
	}
	nothing, fill := func(*maker, int) {}, func(m *maker, n int) { m.report(n, m.made) }
	measure("reported creates", 8, 32768, nothing, fill)
	measure("reported unlinks", 8, 16384, fill, func(m *maker, n int) { m.report(n, m.unlink) })
	measure("commands", 128, 768, nothing, func(m *maker, n int) {
		for i := range n {
			m.do(m.create(i))
		}
	})
}

// BenchmarkColdLookups measures the replica's CPU time for the first 20 000 random look-ups after a restart. The
// kernel's page cache has the store.
//
//	go test ./raftmeta/replica -run - -bench ColdLookups -benchtime 1x
func BenchmarkColdLookups(b *testing.B) {
	const lookups = 20_000
	for _, files := range []int{1e5, 1e6, 1e7} {
		b.Run(fmt.Sprint("files=", files), func(b *testing.B) {
			c, all := makers(b, 4, func(*Options) {})
			together(all, func(m *maker) { m.report(files/len(all), m.made) })
			c.Stop(0)
			c.Start(0, false)
			r, rng := c.Replicas[c.Leader()].R, rand.New(rand.NewPCG(1, 2))
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			cpu := threadTime()
			b.ResetTimer()
			for range lookups * b.N {
				op := &metapb.Lookup{Parent: all[rng.IntN(len(all))].dir, Name: madeName(rng.IntN(files / len(all)))}
				if rep := r.read(0, &metapb.Query{Op: &metapb.Query_Lookup{Lookup: op}}); rep.GetAttr() == nil {
					b.Fatal(rep)
				}
			}
			b.StopTimer()
			b.ReportMetric(float64((threadTime()-cpu).Microseconds())/float64(lookups*b.N), "cpu-us/lookup")
			b.ReportMetric(float64(r.Stats().DiskBytes)/float64(files), "disk-bytes/file")
		})
	}
}
