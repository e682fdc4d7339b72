package site

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"rfs/bench/internal/harness"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
)

// A storm is a load at full speed, beside which another user works.
type storm struct {
	load    load
	callers int     // of each client
	unit    string  // of its rate
	scale   float64 // the load's units in one of these
}

func (s storm) measure(b *bed, ctx context.Context) error {
	if b.quiet == nil {
		if err := b.startQuiet(ctx); err != nil {
			return err
		}
	}
	// The first operation opens files and gets delegations.
	if _, err := b.load(ctx, order{Load: s.load, Clients: b.busy()}); err != nil {
		return err
	}
	rise := b.Time / 5
	o := order{Load: s.load, Clients: b.busy(), Callers: s.callers * b.busy(), Time: rise + b.Time}
	var beside, control latencies
	out, err := b.loadBeside(ctx, o, func(time.Time) (err error) {
		pause.For(ctx, rise)
		beside, control, err = b.quiet.work(ctx, b.Time)
		return err
	})
	if err != nil {
		return err
	}
	b.Add("the storm, "+s.unit, out.rate()/s.scale)
	for i, p := range probes {
		b.Add(p.name+": p99, ms", millis(beside[i]))
		b.Add(p.name+": p99 on the control, ms", millis(control[i]))
	}
	b.Add("the worst p99, times that without a storm", beside.worstRatio(b.quiet.idle))
	b.Add("the worst p99, times that on the control", beside.worstRatio(control))
	return nil
}

// A probe is an operation of the quiet user. If it has a reset, that follows each do, and is not timed.
type probe struct {
	name      string
	reset, do func(*lightClient, context.Context) error
}

var probes = [...]probe{
	{"ls -l", (*lightClient).remount, func(c *lightClient, ctx context.Context) error {
		dir, err := c.FS.Lookup(ctx, c.space.Root, "tree")
		if err != nil {
			return err
		}
		return list(ctx, c.FS, dir.Inode, true, 2*fanOut)
	}},
	{"small write", nil, func(c *lightClient, ctx context.Context) error {
		_, err := writeFile(ctx, c.FS, quietJob, c.home(), c.newName(), payload(4*kib))
		return err
	}},
	{"small read", nil, func(c *lightClient, ctx context.Context) error {
		_, err := c.read(ctx, 4*kib)
		return err
	}},
}

// remount gives a quiet client a new session, so that it has nothing cached. Its links to the replicas stay.
func (c *lightClient) remount(ctx context.Context) (err error) {
	if c.FS != nil {
		if err := c.FS.Close(ctx); err != nil {
			return err
		}
	}
	c.FS, _, err = c.Conn.JobFiles(ctx, quietJob.Name)
	return err
}

// latencies has the 99th percentile of each probe.
type latencies [len(probes)]time.Duration

func (l latencies) worstRatio(to latencies) (worst float64) {
	for i := range l {
		worst = max(worst, float64(l[i])/float64(to[i]))
	}
	return worst
}

// quietUsers are a client for each probe on the bed's cluster, and then the same on the control.
type quietUsers struct {
	clients []*lightClient
	idle    latencies // on the bed's cluster without a storm
}

// startQuiet starts the control and the quiet users, and measures them without a storm.
func (b *bed) startQuiet(ctx context.Context) error {
	control, err := b.startCluster(ctx, "control")
	if err != nil {
		return err
	}
	q := new(quietUsers)
	b.quiet = q
	b.work.OnClose(q.close)
	if err := errors.Join(q.connect(ctx, b.cluster), q.connect(ctx, control)); err != nil {
		return err
	}
	for _, d := range []time.Duration{b.Time / 5, b.Time} { // the first round opens files and links
		if q.idle, _, err = q.work(ctx, d); err != nil {
			return err
		}
	}
	row := b.Row
	b.Row = "no storm"
	for i, p := range probes {
		b.Add(p.name+": p99, ms", millis(q.idle[i]))
	}
	b.Row = row
	return nil
}

func (q *quietUsers) connect(ctx context.Context, cluster *harness.Cluster) error {
	s, err := makeSpace(ctx, cluster, quietJob, 1)
	if err != nil {
		return err
	}
	for range probes {
		c := &lightClient{space: &s}
		if c.Conn, err = cluster.Connect(); err != nil {
			return err
		}
		q.clients = append(q.clients, c)
		if err := c.remount(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (q *quietUsers) close() error {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return parallel.Each(q.clients, 2*len(probes), func(c *lightClient) error {
		_ = c.Disconnect(ctx) // an overload may have ended its session
		return nil
	})
}

// work repeats all probes at the same time.
func (q *quietUsers) work(ctx context.Context, d time.Duration) (bed, control latencies, err error) {
	ctx, cancel := context.WithTimeout(ctx, d+patience)
	defer cancel()
	all := make([]time.Duration, len(q.clients))
	err = parallel.For(len(all), len(all), func(i int) (err error) {
		p := probes[i%len(probes)]
		if all[i], err = p.repeat(ctx, q.clients[i], d); err != nil {
			return fmt.Errorf("the quiet user's %s: %w", p.name, err)
		}
		return nil
	})
	return latencies(all), latencies(all[len(probes):]), err
}

// probePause is the pause between the quiet user's operations, which keeps that user's load small.
const probePause = 20 * time.Millisecond

// repeat returns the 99th percentile of the probe's times. Of up to 100 times, that is the longest.
func (p probe) repeat(ctx context.Context, c *lightClient, d time.Duration) (time.Duration, error) {
	var times []time.Duration
	for end := time.Now().Add(d); len(times) == 0 || time.Now().Before(end); pause.For(ctx, probePause) {
		began := time.Now()
		err := p.do(c, ctx)
		times = append(times, time.Since(began))
		if err == nil && p.reset != nil {
			err = p.reset(c, ctx)
		}
		if err != nil {
			return 0, err
		}
	}
	slices.Sort(times)
	return times[len(times)*99/100], nil
}
