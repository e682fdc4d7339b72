package disk

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"time"

	"rfs"
	"rfs/bench"
	"rfs/bench/internal/harness"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

const (
	targets = 6 // the width of ec:4+2, so that each target has a shard of every stripe
	stripe  = 4 * rfs.DefaultUnit
)

// clusterRows are in the order in which they run. Those that leave the most background work come last.
var clusterRows = []row[*cluster]{
	{"large-file", (*cluster).largeFile},
	{"scrub", (*cluster).scrub},
	{"middle-files", (*cluster).middleFiles},
	{"lone-change", (*cluster).loneChange},
	{"return", (*cluster).returns},
	{"synced-files", (*cluster).syncedFiles},
	{"random-writes", (*cluster).randomWrites},
}

// rebuildRow is a row of the group "cluster" that starts a larger cluster of its own.
const rebuildRow = "rebuild"

// A cluster has a mount with one large file.
type cluster struct {
	*run
	*harness.Cluster
	mount   string
	payload []byte // a stripe
	writing cost   // of the large file
}

const large = "large"

// targetCapacity leaves room for the overlays and the superseded versions that random writes cause.
func (o Options) targetCapacity() int64 { return int64(2*o.MiB+256) * mib }

func (c *cluster) stripes() int { return c.MiB * mib / stripe }

func (r *run) measureCluster(ctx context.Context) (err error) {
	rows := chosen(r.Options, "cluster", clusterRows)
	if len(rows) == 0 {
		return nil
	}
	fmt.Fprintf(r.Progress, "cluster: writing %d MiB\n", r.MiB)
	c := &cluster{run: r, payload: make([]byte, stripe)}
	randomize(c.payload)
	dev := node.DevOptions{Targets: targets, Capacity: r.targetCapacity()}
	if c.Cluster, err = harness.StartCluster(ctx, r.work.Dir, harness.ClusterOptions{Embedded: dev}); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close(), os.RemoveAll(c.Dev.Dir())) }()
	if err := c.remount(ctx); err != nil {
		return err
	}
	if c.writing, err = c.costOf(func() error { return c.write(ctx, large, c.stripes(), stripe, eachStripe) }); err != nil {
		return err
	}
	return measureRows(ctx, r, Column{Subject: "cluster"}, c, rows)
}

func (c *cluster) remount(ctx context.Context) error {
	dirs, err := harness.Remount(ctx, c.Cluster, 1)
	if err == nil {
		c.mount = dirs[0]
	}
	return err
}

func eachStripe(i int) int { return i * stripe }

// write writes n pieces into a file, each at the offset that at returns, and syncs the file.
func (c *cluster) write(ctx context.Context, name string, n, size int, at func(i int) int) error {
	f, err := os.OpenFile(filepath.Join(c.mount, name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	for i := 0; i < n && err == nil && ctx.Err() == nil; i++ {
		_, err = f.WriteAt(c.payload[stripe-size:], int64(at(i)))
	}
	return errors.Join(err, f.Sync(), f.Close(), context.Cause(ctx))
}

// settledCostOf is costOf with the background work that follows the load. The time is that of the load alone.
func (c *cluster) settledCostOf(ctx context.Context, load func() error) (cost, error) {
	var took time.Duration
	total, err := c.costOf(func() (err error) {
		if took, err = timeOf(load); err != nil || c.Settle == 0 {
			return err
		}
		if err = wait(ctx, c.Settle); err == nil {
			_, err = harness.WaitIdle(ctx, c, 0)
		}
		return err
	})
	total.time = took
	return total, err
}

func (c *cluster) largeFile(ctx context.Context) error {
	if err := c.remount(ctx); err != nil {
		return err
	}
	f, err := os.Open(filepath.Join(c.mount, large))
	if err != nil {
		return err
	}
	defer f.Close()
	buf := make([]byte, stripe)
	reading, err := c.coldCostOf(func() error {
		return spread(ctx, c.stripes(), 1, func(_, _ int) error {
			_, err := io.ReadFull(f, buf)
			return err
		})
	})
	if err == nil {
		c.addStreams(c.writing, reading, float64(c.stripes())*stripe)
	}
	return err
}

// askTargets returns the bytes that the targets store, and whether one is in a scrub that was asked for. With scrub it
// asks for one first. The map and the metrics have the bytes, too, but only as of the last heartbeat.
func (c *cluster) askTargets(ctx context.Context, scrub bool) (stored float64, scrubbing bool, err error) {
	m, err := c.Dev.Admin().Meta.RefreshMap(ctx)
	if err != nil {
		return 0, false, err
	}
	var ids []rfs.TargetID
	for _, t := range m.Targets {
		ids = append(ids, t.ID)
	}
	for _, a := range c.Dev.Admin().Scrubs(ctx, m, scrub, ids...) {
		stored, scrubbing, err = stored+float64(a.Stored), scrubbing || a.Asked, errors.Join(err, a.Err)
	}
	return stored, scrubbing, err
}

// scrub has all targets make a pass, and waits for their ends.
func (c *cluster) scrub(ctx context.Context) error {
	var stored float64
	pass, err := c.coldCostOf(func() error {
		_, _, err := c.askTargets(ctx, true)
		for scrubbing := true; scrubbing && err == nil; {
			if err = wait(ctx, 100*time.Millisecond); err == nil {
				stored, scrubbing, err = c.askTargets(ctx, false)
			}
		}
		return err
	})
	if err != nil {
		return err
	}
	c.Add("bytes read for a stored byte", pass.read/stored)
	c.Add("CPU time, s/GiB", pass.CPU.Seconds()/stored*(1<<30))
	return nil
}

func (c *cluster) middleFiles(ctx context.Context) error {
	const least, most = 6 * mib / 10, 21 * mib / 10
	before, _, err := c.askTargets(ctx, false)
	if err != nil {
		return err
	}
	files, bytes := min(c.MiB/2, 64), 0
	_, err = c.settledCostOf(ctx, func() error {
		return spread(ctx, files, 1, func(_, i int) error {
			size := least + i*(most-least)/(files-1)
			bytes += size
			return c.write(ctx, fmt.Sprint("middle", i), 1, size, eachStripe)
		})
	})
	if err != nil {
		return err
	}
	after, _, err := c.askTargets(ctx, false)
	if err == nil {
		c.Add("bytes used for a byte", (after-before)/float64(bytes))
	}
	return err
}

// loneChange changes one block in each stripe.
func (c *cluster) loneChange(ctx context.Context) error {
	total, err := c.settledCostOf(ctx, func() error {
		return c.write(ctx, large, c.stripes(), block, func(i int) int { return i*stripe + i*67*block%stripe })
	})
	if err == nil {
		c.addWear(total, float64(c.stripes()))
	}
	return err
}

// randomWrites writes as many blocks as the file has, so that each stripe is folded. It syncs after each 256, so that
// the client cannot join them however small the file is.
func (c *cluster) randomWrites(ctx context.Context) error {
	const batch = 256
	blocks, rng := c.stripes()*stripe/block, rand.New(rand.NewPCG(1, 1))
	fmt.Fprintf(c.Progress, "cluster: writing %d blocks at random\n", blocks)
	total, err := c.settledCostOf(ctx, func() error {
		return spread(ctx, blocks/batch, 1, func(_, _ int) error {
			return c.write(ctx, large, batch, block, func(int) int { return rng.IntN(blocks) * block })
		})
	})
	if err != nil {
		return err
	}
	c.addWear(total, float64(blocks))
	c.Add("writes of 4 KiB a second", total.rate(float64(blocks)))
	c.Add("CPU time for each, us", microsEach(total.CPU, float64(blocks)))
	return nil
}

func (c *cluster) addWear(total cost, blocks float64) {
	c.Add("bytes written for a byte", total.written/block/blocks)
	c.Add("bytes read for a byte", total.read/block/blocks)
}

// returns stops a server, rewrites an eighth of the stripes, and starts the server again. The second time, its target
// finds no record of a shutdown.
func (c *cluster) returns(ctx context.Context) error {
	changed := max(c.stripes()/8, 1)
	for _, end := range []string{"shutdown", "crash"} {
		err := c.Dev.StopTarget(0)
		if end == "crash" {
			err = errors.Join(err, forgetShutdown(filepath.Join(c.Dev.Dir(), "node1", "t0")))
		}
		if err := errors.Join(err, c.Dev.WaitUp(ctx, targets-1), c.write(ctx, large, changed, stripe, eachStripe)); err != nil {
			return err
		}
		before := harness.CountsOf(c.Cluster)
		if err := c.Dev.StartTarget(ctx, 0); err != nil {
			return err
		}
		if err := c.Dev.WaitSynced(ctx); err != nil {
			return err
		}
		compared := harness.CountsOf(c.Cluster).Since(before).Compared
		c.Add("after a "+end+": stripes compared for a changed one", float64(compared)/float64(changed))
	}
	return nil
}

// syncedFiles creates, writes, syncs and closes files of 4 KiB. Each writer is a process. A goroutine that waited for
// the mount would keep one of the cluster's processors.
func (c *cluster) syncedFiles(ctx context.Context) error {
	for _, writers := range []int{1, 16} {
		dir := filepath.Join(c.mount, fmt.Sprint("x", writers))
		if err := os.Mkdir(dir, 0o700); err != nil {
			return err
		}
		work, most := make([]harness.WorkDone, writers), int(c.targetCapacity()/8/block)/writers
		total, err := c.settledCostOf(ctx, func() error {
			return spread(ctx, writers, writers, func(_, i int) (err error) {
				work[i], err = harness.Work(ctx, "block sync", dir, i, most, c.Time)
				return err
			})
		})
		if err != nil {
			return err
		}
		var files int64
		files, total.time = harness.Total(work)
		n := float64(files)
		who := cli.Count(writers, "writer")
		c.Add(who+": files a second", total.rate(n))
		c.Add(who+": flushes for each", total.flushes/n)
		c.Add(who+": writes for each", total.writes/n)
		c.Add(who+": KiB written for each", total.written/1024/n)
	}
	return nil
}

// rebuildSpace estimates the space of the cluster of measureRebuild, with fio's files.
func (o Options) rebuildSpace() int64 { return int64(6*o.MiB+1024) * mib }

// measureRebuild runs `rfs-bench heal` on the drive.
func (r *run) measureRebuild(ctx context.Context) error {
	if !r.hasFio || !r.wants("cluster", rebuildRow) {
		return nil
	}
	heals, err := bench.HealOptions{
		Sizes: []int{r.MiB / 2}, Rate: 200, Scheme: placement.Scheme{K: 4, M: 2}, Targets: targets + 2, Quiet: r.Time,
		Only: []string{"rfs"}, Dir: r.work.Dir, Progress: r.Progress,
	}.Measure(ctx)
	r.Row, r.Column = rebuildRow, Column{Subject: "cluster"}
	for _, h := range heals {
		rate := float64(h.Lost) / h.Time.Seconds()
		if !h.Busy {
			r.Add("fio with the same reads and writes, MB/s", float64(h.Disks)/1e6)
			r.Add("without clients, MB/s", rate/1e6)
			continue
		}
		r.Add("beside 200 reads a second, MB/s", rate/1e6)
		r.Add("the same, % of fio", 100*rate/float64(h.Disks))
		r.Add("rise of the reads' p99, times", float64(h.During.P99)/float64(h.Before.P99))
	}
	return err
}
