package server

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/vfs"
	"rfs/transport"
	"rfs/transport/wire"
)

// A modelDisk transfers one request at a time, in order of arrival. Each takes the latency on top.
type modelDisk struct {
	name    string
	rate    float64 // bytes per second
	latency time.Duration
}

func (d modelDisk) transfer(n int) time.Duration { return time.Duration(float64(n) / d.rate * 1e9) }

// A modelTarget has the gates of a target with 128 MiB before a modelDisk.
type modelTarget struct {
	modelDisk
	s Server
	t target

	mu   sync.Mutex
	free time.Time // when the disk has ended its transfers
}

func (*modelTarget) Get(context.Context, int) (transport.Buf, error) { return nil, nil }
func (*modelTarget) Limit() int64                                    { return 128 << 20 }

func newModelTarget(d modelDisk) *modelTarget {
	m := &modelTarget{modelDisk: d, free: time.Now()}
	m.s.opts.Arena, m.t.queues, m.t.started = m, newDiskQueues(), time.Now()
	m.t.disk.init()
	limitMemory(&m.t.memory, m, 1)
	return m
}

func (m *modelTarget) read(k fair.Key, n int) time.Duration {
	q, began := &request{ctx: context.Background(), s: &m.s, t: &m.t, key: k, c: wire.Common{Session: 1}}, time.Now()
	defer q.leaveGates()
	q.buffer(n)
	q.enterDisk(n, 1)
	q.enterQueue(m.t.queues.reads)
	m.mu.Lock()
	wait := max(time.Until(m.free), 0) + m.transfer(n)
	m.free = time.Now().Add(wait)
	m.mu.Unlock()
	time.Sleep(wait + m.latency)
	return time.Since(began)
}

// stream starts clients that read at full speed until the test ends, and returns the counter of their MiB.
func (m *modelTarget) stream(t *testing.T, k fair.Key, clients int) *atomic.Int64 {
	var done atomic.Int64
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for range clients {
		wg.Go(func() {
			for t.Context().Err() == nil {
				m.read(k, 1<<20)
				done.Add(1)
			}
		})
	}
	return &done
}

// The time is simulated. A reader that belongs to the job sees what all would see without fair shares.
func TestAQuietUserBesideAThousandStreams(t *testing.T) {
	for _, d := range []modelDisk{
		{"flash", 7e9, 100 * time.Microsecond}, {"hard disk", 2e8, 8 * time.Millisecond}, {"remote", 4e9, 3 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			m, job, quiet := newModelTarget(d), fair.Key{User: 1, Job: 1}, fair.Key{User: 2}
			idle, done, each := m.read(job, 4096), m.stream(t, job, 1000), d.transfer(1<<20)
			synctest.Wait()
			inJob := m.read(job, 4096)
			if lone := float64(done.Load()) * each.Seconds() / inJob.Seconds(); lone < 0.98 {
				t.Errorf("%s: a lone job gets %.2f of the rate", d.name, lone)
			}
			var took []time.Duration
			var part float64
			for _, reads := range []int{60, 200} { // the first reads let the depth settle
				began := time.Now()
				done.Store(0)
				for took = nil; len(took) < reads; time.Sleep(each * time.Duration(200+len(took)%10) / 10) {
					took = append(took, m.read(quiet, 4096))
				}
				part = float64(done.Load()) * each.Seconds() / time.Since(began).Seconds()
			}
			slices.Sort(took)
			ms := func(d time.Duration) float64 { return d.Seconds() * 1000 }
			t.Logf("| %g GB/s, %g ms | %.2f ms | %.0f ms | %.2f ms | %.2f ms | %.0f%% |",
				d.rate/1e9, ms(d.latency), ms(idle), ms(inJob), ms(took[100]), ms(took[197]), 100*part)
			if took[197] > 2*idle+3*each || part < 0.9 {
				t.Errorf("%s: the quiet user waits too long, or the job gets too little", d.name)
			}
		})
	}
}

func TestATargetIsSharedAmongUsersThenJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModelTarget(modelDisk{rate: 1000 << 20})
		done := []*atomic.Int64{
			m.stream(t, fair.Key{User: 1, Job: 1}, 500), m.stream(t, fair.Key{User: 1, Job: 2}, 20),
			m.stream(t, fair.Key{User: 2, Job: 3}, 20),
		}
		time.Sleep(time.Second / 2)
		for _, n := range done {
			n.Store(0)
		}
		time.Sleep(time.Second)
		for i, want := range []int64{250, 250, 500} {
			if got := done[i].Load(); got < want*9/10 {
				t.Errorf("job %d has read %d MiB, want %d", i+1, got, want)
			}
		}
	})
}

// Requests that give up while they wait are no work of the disk.
func TestThePaceCountsWhatTheDiskHasDone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newModelTarget(modelDisk{rate: 5 << 20})
		m.stream(t, fair.Key{User: 1}, readDepth+1)
		synctest.Wait()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		for range 1000 {
			q := &request{ctx: ended, s: &m.s, t: &m.t, key: fair.Key{User: 1}}
			if q.enterDisk(1<<20, 1); m.t.queues.reads.Enter(ended, q.key, 1) == nil {
				t.Fatal("the queue has room")
			}
			q.leaveGates()
		}
		time.Sleep(10*time.Second + time.Millisecond)
		if got := m.t.disk.pace.measure(10 * time.Second); got != 10 {
			t.Errorf("a pace of %d, for 5 reads of a MiB a second", got)
		}
	})
}

// While one user's READs fill the queue, another user's READ reaches the disk. The heartbeat says who has waited.
func TestAQuietUserPassesAFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "replica:2", 2)
		c.full(one, [][]byte{make([]byte, unit)}).send().commit()
		d, storm := c.member(0), fair.Key{User: 1, Job: 1}
		x, hdr := d.s.targets[d.id], wire.AppendRead(nil, &wire.Read{Common: c.common(one, 0), N: rfs.BlockSize})
		answer := d.disk.Hang()
		var wg sync.WaitGroup
		read := func(k fair.Key, n int) (waiting int) {
			for range n {
				wg.Go(func() {
					dst := c.buf(make([]byte, rfs.BlockSize))
					defer dst.Release()
					if rep, err := d.conn.Call(fair.With(t.Context(), k), wire.OpRead, hdr, nil, dst); rep.Pushed == 0 {
						t.Error(rep.Status, err)
					}
				})
			}
			time.Sleep(100 * time.Millisecond)
			return x.disk.gate.Waiting() + x.queues.reads.Waiting()
		}
		if before, after := read(storm, 200), read(fair.Key{User: 2}, 1); before != 200-readDepth || after != before {
			t.Errorf("%d READs of the storm wait, and %d with the quiet one", before, after)
		}
		answer()
		wg.Wait()
		w := fair.ParseReport([]byte(d.s.reportOf(x).Waits))
		if len(w) == 0 || slices.ContainsFunc(w, func(w fair.Wait) bool { return w.Key != storm }) {
			t.Errorf("waits: %+v", w)
		}
	})
}
