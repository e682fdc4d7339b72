package replica

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/fair"
	"rfs/internal/base/pause"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
)

// stormClients makes the space of the job of stormKey, and n clients that have mounted it.
func (c *cluster) stormClients(n int) (all []*session.Client) {
	jobOf(c.T)(c.client().CreateJob(c.Ctx(), attr.JobSpec{Name: "storm", UID: 7}))
	for range n {
		cl := c.client()
		_, _, err := cl.OpenJobSession(c.Ctx(), "node", "storm", attr.Events{})
		metatest.OK(c.T, err)
		all = append(all, cl)
	}
	return all
}

// A limit also holds for delegated directories and after a restart. It ends with its job.
func TestLimitOfOps(t *testing.T) { synctest.Test(t, testLimitOfOps) }

func testLimitOfOps(t *testing.T) {
	c, s := began(t, 1, nil), newStorm(t)
	defer s.stop()
	admin, clients, set := c.client(), c.stormClients(2), metatest.Must[attr.RateLimit](t)
	for _, cl := range clients {
		create := creating(cl, c.newDir(cl))
		s.run(1, func(ctx context.Context) error { pause.For(ctx, 10*time.Millisecond); return create(ctx) })
	}
	want := func(rate int64) {
		t.Helper()
		time.Sleep(200 * time.Millisecond)
		if n := s.during(func() { time.Sleep(time.Second) }); n < rate*9/10 || n > rate*11/10 {
			t.Errorf("%d calls a second, want %d", n, rate)
		}
	}
	want(200)
	set(admin.LimitJob(c.Ctx(), "storm", new(int64(50)), nil))
	want(50)
	set(admin.LimitUser(c.Ctx(), 7, new(int64(20)), nil))
	want(20)
	other := creating(clients[0], rfs.RootInode)
	if n := s.during(func() {
		for range 20 {
			metatest.OK(t, other(fair.With(c.Ctx(), fair.Key{User: quietKey.User, Job: 1})))
		}
	}); n > 2 {
		t.Errorf("another user of the mount waited for %d limited calls", n)
	}
	c.Stop(0)
	c.Start(0, false)
	time.Sleep(5 * time.Second)
	want(20)
	set(admin.LimitUser(c.Ctx(), 7, new(int64(0)), nil))
	want(50)
	jobOf(t)(admin.EndJob(c.Ctx(), "storm", 0))
	want(200)
}

// A client answers a recall only after its call on the file, which waits at the end of a long queue.
func TestARecallOvertakesALimit(t *testing.T) { synctest.Test(t, testARecallOvertakesALimit) }

func testARecallOvertakesALimit(t *testing.T) {
	c, s := began(t, 1, nil), newStorm(t)
	defer s.stop()
	c.sync = true
	called, ctx := make(chan struct{}), c.Ctx()
	cl, other := c.session(attr.Events{Recall: func(attr.Recall) { <-called }}), c.session(attr.Events{})
	file := metatest.Must[attr.OpenResult](t)(cl.Create(ctx, rfs.RootInode, "a", attr.CreateSpec{Open: attr.OpenWrite}))
	metatest.Must[attr.RateLimit](t)(other.LimitUser(ctx, 7, new(int64(2)), nil))
	s.run(100, creating(cl, rfs.RootInode))
	time.Sleep(100 * time.Millisecond)
	go func() {
		defer close(called)
		cl.Setattr(s.ctx, file.Attr.Inode, attr.SetAttr{Mode: new(uint32(0o644))})
	}()
	time.Sleep(100 * time.Millisecond)
	if n := s.during(func() { metatest.Must[attr.OpenResult](t)(other.Open(ctx, file.Attr.Inode, attr.OpenRead)) }); n > 0 {
		t.Errorf("the open waited for %d limited calls", n)
	}
}

func TestBandwidthIsSplitByDemand(t *testing.T) { synctest.Test(t, testBandwidthIsSplitByDemand) }

func testBandwidthIsSplitByDemand(t *testing.T) {
	c, s := began(t, 1, nil), newStorm(t)
	defer s.stop()
	const total, step = 1000 << 20, 50 * time.Millisecond
	var wants, rates [4]atomic.Int64
	for i, cl := range c.stormClients(len(wants)) {
		var part, moved atomic.Int64
		cl.OnLimits(func(all []fair.Limit) {
			if len(all) == 0 {
				all = []fair.Limit{{Bandwidth: 1 << 50}}
			}
			part.Store(all[0].Bandwidth)
		})
		cl.CountBy(func() []attr.OpCount {
			return []attr.OpCount{{UID: 7, Op: "write", Calls: uint64(moved.Load()), Bytes: uint64(moved.Load())}}
		})
		s.run(1, func(ctx context.Context) error {
			pause.For(ctx, step)
			rates[i].Store(min(wants[i].Load(), part.Load()))
			moved.Add(rates[i].Load() / int64(time.Second/step))
			return nil
		})
	}
	admin := c.client()
	want := func(after time.Duration, percent ...int64) {
		t.Helper()
		time.Sleep(after)
		for i, p := range percent {
			if got := rates[i].Load() * 100 / total; got < p-3 || got > p+3 {
				t.Errorf("client %d uses %d%% of the limit, want %d%%", i, got, p)
			}
		}
	}
	wants[0].Store(2 * total)
	wants[1].Store(2 * total)
	wants[2].Store(total / 10)
	want(time.Second, 200, 200, 10, 0)
	metatest.Must[attr.RateLimit](t)(admin.LimitJob(c.Ctx(), "storm", nil, new(int64(total))))
	want(2*step, 25, 25, 10, 0)
	want(1800*time.Millisecond, 45, 45, 10, 0)
	wants[1].Store(0)
	want(3*time.Second, 90, 0, 10, 0)
	metatest.Must[attr.RateLimit](t)(admin.LimitJob(c.Ctx(), "storm", nil, new(int64(0))))
	want(2*step, 200, 0, 10, 0)
}

func TestACommonMountKnowsTheLimitsOfJobs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := began(t, 1, nil)
		cl := c.session(attr.Events{})
		limit := func(job string) {
			jobOf(t)(cl.CreateJob(c.Ctx(), attr.JobSpec{Name: job}))
			metatest.Must[attr.RateLimit](t)(cl.LimitJob(c.Ctx(), job, nil, new(int64(1000))))
		}
		want := func(job string, after time.Duration) {
			t.Helper()
			time.Sleep(after)
			if _, limited := cl.IsLimited(fair.With(c.Ctx(), fair.Key{Job: fair.Job(job)})); !limited {
				t.Errorf("the limit of job %s is not known after %v", job, after)
			}
		}
		limit("first")
		want("first", 100*time.Millisecond)
		for i := range gatewayBytes / limitBytes {
			limit(fmt.Sprint(i))
		}
		cl.CountBy(func() []attr.OpCount { return []attr.OpCount{{Op: "write", For: "7", Calls: 1, Bytes: 1}} })
		want("7", 5*time.Second)
	})
}
