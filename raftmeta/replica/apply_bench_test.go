package replica

import (
	"fmt"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"golang.org/x/sys/unix"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
)

// appliedCPU measures how much CPU time the thread needs that applies a batch.
type appliedCPU struct {
	longest atomic.Int64
	long    atomic.Int64 // batches that needed more than longApply
}

func (a *appliedCPU) begin() (end func()) {
	runtime.LockOSThread()
	began := threadTime()
	return func() {
		took := threadTime() - began
		runtime.UnlockOSThread()
		a.longest.Store(max(a.longest.Load(), int64(took)))
		if took > longApply {
			a.long.Add(1)
		}
	}
}

// threadTime returns the CPU time that the calling thread has had.
func threadTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &t); err != nil {
		panic(err)
	}
	return time.Duration(t.Nano())
}

// BenchmarkLongApplies measures for how long the largest commands keep all others waiting: the batch that took the
// longest to apply while a case ran, and how many took more than 20 ms, by the clock and by the CPU time of the thread
// that applies them. The cluster has 1 000 targets, and a client with 10^5 files.
//
//	TMPDIR=/dev/shm go test ./raftmeta/replica -run - -bench LongApplies -benchtime 1x
func BenchmarkLongApplies(b *testing.B) {
	var cpu appliedCPU
	c, _ := cleanerCluster(b, 1000, func(o *Options) {
		// A file in memory is copied as it grows, and the garbage collector cannot stop that.
		o.Dir, o.FS = b.TempDir(), vfs.Default
		o.applying = cpu.begin
	})
	r, ctx := c.Replicas[c.Leader()].R, c.CtxFor(time.Hour)
	admin, cl := c.client(), c.session(attr.Events{})
	files := make([]rfs.InodeID, 1e5)
	longest := func(what string, f func(b *testing.B)) {
		b.Run(what, func(b *testing.B) {
			r.applies.longest.Store(0)
			cpu.longest.Store(0)
			cpu.long.Store(0)
			before := r.Stats()
			f(b)
			s := r.Stats()
			b.ReportMetric(s.ApplyMax.Seconds()*1000, "ms-longest")
			b.ReportMetric(float64(s.ApplyLong-before.ApplyLong), "long")
			b.ReportMetric(time.Duration(cpu.longest.Load()).Seconds()*1000, "cpu-ms-longest")
			b.ReportMetric(float64(cpu.long.Load()), "cpu-long")
			b.ReportMetric(float64(s.Batches-before.Batches), "batches")
		})
	}
	longest("create", func(b *testing.B) {
		eachFile(files, func(i int, _ rfs.InodeID) {
			o := metatest.Must[attr.OpenResult](b)(cl.Create(ctx, rfs.RootInode, fmt.Sprint("f", i), attr.CreateSpec{Open: attr.OpenWrite}))
			files[i] = o.Attr.Inode
		})
		metatest.OK(b, cl.Settle(ctx, rfs.RootInode))
	})
	longest("lock", func(b *testing.B) {
		eachFile(files, func(_ int, ino rfs.InodeID) {
			metatest.OK(b, cl.Lock(ctx, ino, attr.LockSpec{Owner: 1, Type: attr.WriteLock, End: 1}, false))
		})
	})
	longest("backup", func(b *testing.B) {
		var copied error
		done := make(chan struct{})
		go func() {
			defer close(done)
			_, _, copied = admin.Backup(ctx, io.Discard, func(int64) {})
		}()
		for i := 0; ; i++ {
			select {
			case <-done:
				metatest.OK(b, copied)
				return
			default:
				metatest.Must[attr.Attr](b)(cl.Mkdir(ctx, rfs.RootInode, fmt.Sprint("d", i), 0o755, 0, 0))
			}
		}
	})
	longest("session ends", func(b *testing.B) {
		end := &metapb.EndSession{Sessions: []uint32{uint32(cl.Session())}, Expired: true}
		r.executeOwn(ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: end}})
		for len(r.st.Leftovers(1)) > 0 || len(r.st.Unrecovered()) > 0 {
			time.Sleep(10 * time.Millisecond)
		}
	})
	longest("remove", func(b *testing.B) {
		cl := c.session(attr.Events{})
		eachFile(files, func(i int, _ rfs.InodeID) {
			metatest.Must[attr.Attr](b)(cl.Unlink(ctx, rfs.RootInode, fmt.Sprint("f", i)))
		})
		metatest.OK(b, cl.Settle(ctx, rfs.RootInode))
		for r.Stats().Purges > 0 {
			time.Sleep(10 * time.Millisecond)
		}
	})
	longest("pool", func(b *testing.B) {
		metatest.Must[rfs.PoolID](b)(admin.CreatePool(ctx, attr.PoolSpec{Name: "big", Scheme: placement.Scheme{K: 4, M: 2}, Slots: 16384}))
	})
	longest("node down", func(b *testing.B) {
		m := metatest.Must[*placement.Map](b)(admin.RefreshMap(ctx))
		var failed []attr.TargetReport
		for _, t := range m.Targets[:10] {
			failed = append(failed, attr.TargetReport{Target: t.ID, Failed: true})
		}
		metatest.Must[attr.HeartbeatReply](b)(admin.Heartbeat(ctx, m.Nodes[0].ID, failed, 0))
	})
}
