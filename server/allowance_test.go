package server

import (
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// A meteredDisk counts the bytes that are read from its segments. It serves one read at a time, which takes delay.
type meteredDisk struct {
	vfs.FS
	delay time.Duration
	head  chan struct{}
	read  atomic.Int64
}

type meteredFile struct {
	vfs.File
	disk *meteredDisk
}

func (d *meteredDisk) Create(name string) (vfs.File, error) {
	f, err := d.FS.Create(name)
	return d.wrap(name, f), err
}

func (d *meteredDisk) Open(name string, m vfs.Mode) (vfs.File, error) {
	f, err := d.FS.Open(name, m)
	return d.wrap(name, f), err
}

func (d *meteredDisk) wrap(name string, f vfs.File) vfs.File {
	if f == nil || !strings.HasSuffix(name, ".data") {
		return f
	}
	return meteredFile{f, d}
}

func (f meteredFile) ReadAt(p []byte, off int64) (int, error) {
	f.disk.read.Add(int64(len(p)))
	if f.disk.delay > 0 {
		f.disk.head <- struct{}{}
		time.Sleep(f.disk.delay)
		<-f.disk.head
	}
	return f.File.ReadAt(p, off)
}

// newMeteredCluster returns a cluster of the newest version whose daemons have a meteredDisk each.
func newMeteredCluster(t *testing.T, scheme string, targets int, delay time.Duration, change ...func(*Options)) *cluster {
	c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, scheme, targets, change...)
	for _, d := range c.daemons {
		c.stop(d)
		d.over = &meteredDisk{FS: d.disk, delay: delay, head: make(chan struct{}, 1)}
	}
	c.startAll()
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Newest) })
	c.spread()
	return c
}

// Beside clients that close the throttle, a rebuild gets a fifth of the disks, or ends in the named time.
func TestRebuildBesideClients(t *testing.T) {
	const (
		stripes = 60
		delay   = 20 * time.Millisecond
		alone   = stripes * delay // the disks need this simulated time
	)
	for name, x := range map[string]struct{ within, half, all time.Duration }{
		"by default":      {0, alone, 5 * alone},
		"in a short time": {2 * alone, alone / 4, 2 * alone},
		"in a long time":  {20 * alone, 4 * alone, 20 * alone},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			c := newMeteredCluster(t, "ec:2+2", 5, delay, func(o *Options) { o.ProcessorsBusy = func() bool { return true } })
			rng := rand.New(rand.NewPCG(53, 54))
			for i := range uint32(stripes) {
				c.full(stripe.Stripe{Inode: 8, Stripe: i}, [][]byte{random(rng, cell), random(rng, cell)}).send().commit()
			}
			lost, repairs := c.member(0), &c.member(c.leader()).s.healer.Repairs
			c.stop(lost)
			c.down(lost)
			c.feignClients()
			for _, id := range c.slot().Members {
				c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
					return placement.UpdateTargetSpace(m, id, 64<<20, stripes*cell)
				})
			}
			c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
				return placement.SetRebuildWithin(placement.SetDownSince(m, time.Now().UnixNano(), lost.id), x.within)
			})
			c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
				return placement.StartMoves(m, placement.PlanRebuild(m, func(*placement.Target, bool) bool { return true }).Moves)
			})
			c.spread()
			if time.Sleep(x.half); repairs.Load() > stripes/2 {
				t.Errorf("%d of %d shards are rebuilt early, at the cost of the clients", repairs.Load(), stripes)
			}
			if time.Sleep(x.all - x.half); repairs.Load() != stripes {
				t.Errorf("%d of %d shards are rebuilt", repairs.Load(), stripes)
			}
		})
	}
}

// feignClients makes the running targets see requests of clients until the test ends.
func (c *cluster) feignClients() {
	read := &request{op: wire.OpRead, c: wire.Common{Session: 1}, status: wire.StatusOK, bytes: 4096}
	var clients sync.WaitGroup
	c.t.Cleanup(clients.Wait)
	for _, d := range c.daemons {
		if d.s == nil {
			continue
		}
		x := &d.s.targets[d.id].traffic
		x.observe(read, time.Now())
		clients.Go(func() {
			for pause.For(c.t.Context(), idleAfter/4) {
				x.observe(read, time.Now())
			}
		})
	}
}

// Credit is rounded down at each update. Two tasks that ask in turns, nanoseconds apart, must still earn the last of it.
func TestWaitersEarnTheLastCredit(t *testing.T) {
	a := allowance{credit: minCredit - 1, spent: true}
	next := [2]time.Duration{0, 2}
	for i := range 10 {
		wait := a.begin(next[i%2])
		if wait == 0 {
			return
		}
		next[i%2] += wait
	}
	t.Errorf("no task has begun after 10 tries, at %v", next)
}
