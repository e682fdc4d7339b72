package replica

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
	"rfs/transport/wire"
)

// The benchmarks below measure one run of the cleaner for files on targets that answer at once, by the sizes of both:
// the calls that the leader sends for a file, the CPU time of leader and targets for it, and the time of the whole.
//
//	go test ./raftmeta/replica -run - -bench Cleaner -benchtime 1x

type cleanerSize struct{ files, targets int }

var cleanerSizes = []cleanerSize{{1e3, 10}, {1e3, 100}, {1e3, 1000}, {1e4, 10}, {1e4, 100}, {1e4, 1000}, {1e5, 10}, {1e5, 100}, {1e5, 1000}}

// BenchmarkCleanerDeletes removes written files.
func BenchmarkCleanerDeletes(b *testing.B) {
	benchCleaner(b, cleanerSizes, func(c *cluster, cl *session.Client, files []rfs.InodeID) {
		removeSome(c, cl, files, 1, new(uint32(1)))
	}, func(r *Replica) bool { return r.Stats().Inodes == 1 && r.Stats().Purges == 0 })
}

// BenchmarkCleanerScattered removes every other file, at random: small ones, and some of which nobody knows how many
// stripes they have, so that all targets hear of them.
func BenchmarkCleanerScattered(b *testing.B) {
	for name, stripes := range map[string]*uint32{"small": new(uint32(1)), "unknown": nil} {
		b.Run(name, func(b *testing.B) {
			benchCleaner(b, []cleanerSize{{2e4, 10}, {2e4, 100}, {2e4, 1000}}, func(c *cluster, cl *session.Client, files []rfs.InodeID) {
				removeSome(c, cl, files, 2, stripes)
			}, func(r *Replica) bool { return r.Stats().Inodes == 1+1e4 && r.Stats().Purges == 0 })
		})
	}
}

// removeSome closes files that the client wrote, and removes one of each few, at random.
func removeSome(c *cluster, cl *session.Client, files []rfs.InodeID, few int, stripes *uint32) {
	ctx, rng := c.CtxFor(time.Hour), rand.New(rand.NewPCG(1, 2))
	goes := make([]bool, len(files))
	for i := 0; i < len(files); i += few {
		goes[i+rng.IntN(few)] = true
	}
	eachFile(files, func(i int, ino rfs.InodeID) {
		metatest.Must[attr.Attr](c.T)(cl.CloseFile(ctx, ino, attr.OpenWrite, attr.CommitSpec{Size: 1, Stripes: stripes}))
		if goes[i] {
			metatest.Must[attr.Attr](c.T)(cl.Unlink(ctx, rfs.RootInode, fmt.Sprint("f", i)))
		}
	})
	metatest.OK(c.T, cl.Settle(c.Ctx(), rfs.RootInode))
}

// BenchmarkCleanerSizes recovers the sizes of the files that a client wrote when it died.
func BenchmarkCleanerSizes(b *testing.B) {
	benchCleaner(b, cleanerSizes, func(c *cluster, cl *session.Client, _ []rfs.InodeID) {
		end := &metapb.EndSession{Sessions: []uint32{uint32(cl.Session())}, Expired: true}
		c.Replicas[c.Leader()].R.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
	}, func(r *Replica) bool { return len(r.st.Leftovers(1)) == 0 && len(r.st.Unrecovered()) == 0 })
}

// benchCleaner has a client make files and hold them open for writing. It measures from begin until the cleaner is
// done.
func benchCleaner(b *testing.B, sizes []cleanerSize, begin func(*cluster, *session.Client, []rfs.InodeID), done func(*Replica) bool) {
	for _, size := range sizes {
		b.Run(fmt.Sprintf("files=%d/targets=%d", size.files, size.targets), func(b *testing.B) {
			var calls, heard, bytes int64
			var cpu time.Duration
			for range b.N {
				b.StopTimer()
				c, served := cleanerCluster(b, size.targets)
				cl := c.session(attr.Events{})
				files := make([]rfs.InodeID, size.files)
				ctx := c.CtxFor(time.Hour)
				eachFile(files, func(i int, _ rfs.InodeID) {
					o := metatest.Must[attr.OpenResult](b)(cl.Create(ctx, rfs.RootInode, fmt.Sprint("f", i), attr.CreateSpec{Open: attr.OpenWrite}))
					files[i] = o.Attr.Inode
				})
				metatest.OK(b, cl.Settle(c.Ctx(), rfs.RootInode))
				calls, heard, bytes = calls-served.calls.Load(), heard-served.heard.Load(), bytes-served.bytes.Load()
				cpu -= cpuTime()
				b.StartTimer()
				begin(c, cl, files)
				for r := c.Replicas[c.Leader()].R; !done(r); {
					time.Sleep(10 * time.Millisecond)
				}
				b.StopTimer()
				calls, heard, bytes = calls+served.calls.Load(), heard+served.heard.Load(), bytes+served.bytes.Load()
				cpu += cpuTime()
			}
			n := float64(b.N * size.files)
			b.ReportMetric(float64(calls)/n, "calls/file")
			b.ReportMetric(float64(heard), "purges")
			b.ReportMetric(float64(bytes)/n, "purge-bytes/file")
			b.ReportMetric(float64(cpu.Microseconds())/n, "cpu-us/file")
		})
	}
}

// served counts the calls of the leader, and the PURGEs that all targets get from it and from each other, with their
// bytes.
type served struct{ calls, heard, bytes atomic.Int64 }

// cleanerCluster makes a cluster of one replica and many targets. It counts the requests that these answer.
func cleanerCluster(b *testing.B, targets int, options ...func(*Options)) (*cluster, *served) {
	c := newCluster(b, 1, func(o *Options) {
		o.TargetLease = time.Hour
		for _, f := range options {
			f(o)
		}
	})
	cl := c.client()
	metatest.Must[rfs.UUID](b)(cl.ClusterInit(c.Ctx()))
	addr := c.Addr("storage")
	l := c.Listen(addr)
	ctx, cancel := context.WithCancel(context.Background())
	ended, tr, counts := make(chan error, 1), c.Transport("storage"), new(served)
	go func() {
		ended <- tr.Serve(ctx, l, transport.HandlerFunc(func(_ context.Context, r transport.Request) {
			counts.calls.Add(1)
			if r.Op() == wire.OpPurge {
				counts.heard.Add(1)
				counts.bytes.Add(int64(len(r.Header())))
			}
			rep := wire.AppendInodeReply(nil, new(wire.InodeReply))
			if r.Op() == wire.OpRelay {
				q, err := wire.DecodeRelay(r.Header())
				if err != nil {
					panic(err)
				}
				counts.heard.Add(int64(len(q.Targets)))
				counts.bytes.Add(int64(len(q.Targets) * (wire.InodeRequestSize + len(q.Inodes))))
				rep = wire.AppendRelayReply(nil, make([]uint32, len(q.Targets)))
			}
			_ = r.Reply(wire.StatusOK, rep, nil, 0)
		}))
	}()
	b.Cleanup(func() { cancel(); <-ended })
	var node placement.Node
	beat := make([]attr.TargetReport, targets)
	for i := range beat {
		if i%10 == 0 {
			node = placement.Node{ID: rfs.NewUUID(), Name: fmt.Sprint("n", i/10), Domain: fmt.Sprint("n", i/10), Addr: addr}
			metatest.OK(b, cl.RegisterNode(c.Ctx(), node))
		}
		t := placement.Target{ID: rfs.UUID{1, byte(i), byte(i >> 8)}, Node: node.ID, Name: fmt.Sprint("t", i), Capacity: 1 << 40}
		metatest.OK(b, cl.RegisterTarget(c.Ctx(), t, true))
		beat[i] = attr.TargetReport{Target: t.ID, Capacity: t.Capacity}
	}
	metatest.Must[rfs.PoolID](b)(cl.CreatePool(c.Ctx(), attr.PoolSpec{Name: "p", Scheme: placement.Scheme{K: 4, M: 2}, Slots: max(16, targets)}))
	// The targets refuse all sessions that end.
	go func() {
		for cursor := uint32(0); ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			if rep, err := cl.Heartbeat(ctx, node.ID, beat, cursor); err == nil {
				cursor = rep.Cursor
			}
		}
	}()
	return c, counts
}

// eachFile calls f for all files, from 64 goroutines.
func eachFile(files []rfs.InodeID, f func(int, rfs.InodeID)) {
	var wg sync.WaitGroup
	var next atomic.Int64
	for range 64 {
		wg.Go(func() {
			for i := int(next.Add(1)) - 1; i < len(files); i = int(next.Add(1)) - 1 {
				f(i, files[i])
			}
		})
	}
	wg.Wait()
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if syscall.Getrusage(syscall.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
