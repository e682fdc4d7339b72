package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs/internal/base/pause"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server"
)

// storm causes faults and mends them until ctx ends. At most m storage targets are dead, cut off or behind at a time.
// One replica is down at a time, or all are; with groups also two hosts. Connections break all the time.
func (c *cluster) storm(ctx context.Context) error {
	var faults errgroup.Group
	for i, fault := range []func(context.Context, *rand.Rand) error{c.breakLink, c.breakMeta, c.breakStores} {
		rng := c.rand(10 + i)
		faults.Go(func() error {
			for pause.For(ctx, millis(rng, 1000)) {
				if err := fault(ctx, rng); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return faults.Wait()
}

func millis(rng *rand.Rand, most int) time.Duration {
	return time.Duration(rng.IntN(most*1000)) * time.Microsecond
}

// breakLink resets the connections between two hosts, or cuts them off from each other for a while, or kills a client.
func (c *cluster) breakLink(_ context.Context, rng *rand.Rand) error {
	up := c.net.Up()
	a, b := up[rng.IntN(len(up))], up[rng.IntN(len(up))]
	switch dice := rng.IntN(10); {
	case dice == 0 && strings.HasPrefix(a.Name, "client"):
		c.log.Info("sim: kill", "at", a.Name)
		a.Kill(false)
	case dice < 6 && a != b:
		c.log.Info("sim: reset", "a", a.Name, "b", b.Name)
		c.net.Reset(a.Name, b.Name)
	case a != b:
		d := millis(rng, 500)
		c.log.Info("sim: cut", "a", a.Name, "b", b.Name, "for", d)
		c.net.Cut(a.Name, b.Name, d)
	}
	return nil
}

// breakMeta crashes one host of replicas, or two, or all of them, and starts them again.
func (c *cluster) breakMeta(_ context.Context, rng *rand.Rand) error {
	broken := []*daemon{c.victim(c.metas, rng.IntN(len(c.metas)))}
	if c.isGrouped() && rng.IntN(2) == 0 { // some groups may lose their majority, and others not
		order := rng.Perm(len(c.metas))
		broken = []*daemon{c.metas[order[0]], c.metas[order[1]]}
	}
	if rng.IntN(4) == 0 { // sometimes for so long that all targets are declared down
		broken = c.metas
	}
	for _, d := range broken {
		c.crash(d, rng)
	}
	time.Sleep(millis(rng, 3000))
	for _, d := range broken {
		c.startMeta(d)
	}
	if len(broken) > 1 {
		c.metaBack.Store(time.Now().UnixNano())
	}
	time.Sleep(millis(rng, 3000))
	return nil
}

// fillDisks fills the disks of all storage daemons with unrelated files, for longer than a daemon waits for space on
// other targets. A daemon that saw only its own disk full has left the cluster by then, and heal reopens it. Daemons
// that were merely declared down keep running. All targets may be marked down after an outage of the replicas, and
// cutting their power would then lose unsynced bytes.
func (c *cluster) fillDisks(ctx context.Context, rng *rand.Rand) error {
	long := 2*targetLease + millis(rng, 4000)
	c.log.Info("sim: no space", "for", long)
	var leave []func()
	for _, d := range c.stores {
		leave = append(leave, d.disk.Crowd(100<<20)) // enough for their indexes
	}
	time.Sleep(long)
	for _, f := range leave {
		f()
	}
	return c.heal(ctx)
}

// breakStores causes one storage fault. It crashes up to m storage daemons, cuts them off from all hosts or only from
// the replicas, fills all disks, or gives one disk bad sectors. Before it takes targets away, it waits until all slots
// are in sync. A metadata outage can leave a slot short of a member, and that slot would then lose more than m.
func (c *cluster) breakStores(ctx context.Context, rng *rand.Rand) error {
	if rng.IntN(4) == 0 && !c.anyReleased() {
		return c.fillDisks(ctx, rng)
	}
	// After a metadata outage, targets have one lease period to find the new leader. So a target that is up in the map
	// may still be declared down. Wait in a loop, because another outage may begin in the meantime.
	for {
		if err := c.heal(ctx); err != nil {
			return err
		}
		unsure := time.Until(time.Unix(0, c.metaBack.Load()).Add(3 * targetLease))
		// A fenced daemon has not found the new leader yet.
		if slices.ContainsFunc(c.stores, func(d *daemon) bool { return d.run.fenced != nil && d.run.fenced() }) {
			unsure = max(unsure, 100*time.Millisecond)
		}
		if unsure <= 0 {
			break
		}
		time.Sleep(unsure)
	}
	if c.hasBadSectors() && rng.IntN(2) == 0 {
		return c.spoilForAWhile(rng)
	}
	var unnoticed time.Duration // how long a cut-off target may still be up in the map
	for _, i := range rng.Perm(targets + 1)[:1+rng.IntN(int(c.scheme.M))] {
		d, how, long := c.victim(c.stores, i), rng.IntN(4), millis(rng, 6000)
		if d.run == nil { // has not joined yet
			continue
		}
		if how < 2 || d.released && !c.mixed {
			c.crash(d, rng)
			continue
		}
		c.log.Info("sim: cut off", "at", d.name, "for", long, "from all", how == 2)
		unnoticed = max(unnoticed, long+targetLease)
		for _, h := range c.net.Up() {
			if h != d.run.host && (how == 2 || strings.HasPrefix(h.Name, "meta")) {
				c.net.Cut(d.name, h.Name, long)
			}
		}
	}
	time.Sleep(max(unnoticed, millis(rng, 6000)))
	return c.heal(ctx)
}

// reap stops a killed process's goroutines in the background. All of its calls fail from now on.
func (c *cluster) reap(stop func()) { c.zombies.Go(stop) }

// crash kills a daemon or cuts the power of its machine, at once or at one of the next operations of its disk.
// A power cut loses or tears bytes that were not flushed.
func (c *cluster) crash(d *daemon, rng *rand.Rand) {
	p, old := d.run, d.disk
	power, ops := rng.IntN(3) > 0, rng.IntN(100)
	how := vfs.Crash{Keep: rng.IntN(101), Tear: rng.IntN(50)}
	c.log.Info("sim: crash", "at", d.name, "power", power, "ops", ops)
	end := sync.OnceFunc(func() {
		p.host.Kill(power)
		if d.disk = old.Fork(); power {
			d.disk = old.CrashClone(how, rng)
		}
	})
	if power && ops >= 50 {
		hit := make(chan struct{})
		old.OnOp(func(vfs.Op, string) {
			if ops--; ops == 50 {
				end()
				close(hit)
			}
		})
		select {
		case <-hit:
		case <-time.After(200 * time.Millisecond):
		}
		old.OnOp(nil)
	}
	end()
	d.run = nil
	d.released = c.mixed && !d.released
	c.reap(p.stop)
}

// heal starts the storage daemons that are down, opens targets again that left because their disk was full, and waits until
// all slots are in sync.
func (c *cluster) heal(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), longestCall)
	defer cancel()
	for {
		for _, d := range c.stores {
			if d.run != nil && errors.Is(d.run.failure(), server.ErrCrowded) { // its disk has space again
				c.log.Info("sim: reopen", "at", d.name)
				d.run.host.Kill(false)
				c.reap(d.run.stop)
				d.disk, d.run = d.disk.Fork(), nil
			}
			if d.run == nil {
				c.log.Info("sim: start", "at", d.name)
				c.startStore(ctx, d)
			}
		}
		cm, err := c.admin.RefreshMap(ctx)
		if err == nil && whole(cm) {
			return nil
		}
		if !pause.For(ctx, 100*time.Millisecond) {
			return fmt.Errorf("slots are not in sync %v after all faults ended: %+v", longestCall, c.admin.CachedMap().Pools[0].Slots)
		}
	}
}

// lose ends a storage daemon for good, and waits until the cluster has rebuilt its data on the other targets by itself.
func (c *cluster) lose(ctx context.Context, d *daemon, rng *rand.Rand) error {
	c.crash(d, rng)
	return c.awaitRebuild(ctx, d)
}

func (c *cluster) awaitRebuild(ctx context.Context, d *daemon) error {
	ctx, cancel := context.WithTimeout(ctx, longestCall)
	defer cancel()
	for {
		cm, err := c.admin.RefreshMap(ctx)
		if err == nil && cm.InSync(&cm.Pools[0]) && cm.Positions(d.id) == 0 {
			return nil
		}
		if !pause.For(ctx, 100*time.Millisecond) {
			return fmt.Errorf("slots are degraded %v after %s was lost: %+v", longestCall, d.name, c.admin.CachedMap().Pools[0].Slots)
		}
	}
}

// whole reports whether all targets are up and all members of all slots in sync.
func whole(cm *placement.Map) bool {
	if cm.UpTargets() < len(cm.Targets) {
		return false
	}
	for _, p := range cm.Pools {
		for i := range p.Slots {
			s := &p.Slots[i]
			for j := range s.Members {
				if s.Incoming != nil || !cm.Readable(s, j) {
					return false
				}
			}
		}
	}
	return true
}

// blackout cuts the power of all replicas and storage daemons at once, and starts them again. Each disk keeps up to keep percent of what it
// has not flushed.
func (c *cluster) blackout(ctx context.Context, rng *rand.Rand, keep int) error {
	c.log.Info("sim: blackout")
	c.cutPower(append(slices.Clone(c.stores), c.metas...), rng, keep)
	for _, d := range c.metas {
		c.startMeta(d)
	}
	return c.heal(ctx)
}

// rackOutage cuts the power of more than m storage daemons, but not of all. The others keep running and flushing, at
// times for long enough to release old versions and to begin rebuilds.
func (c *cluster) rackOutage(ctx context.Context, rng *rand.Rand) error {
	var dark []*daemon
	m := int(c.scheme.M)
	for _, i := range rng.Perm(len(c.stores))[:m+1+rng.IntN(len(c.stores)-m-1)] {
		c.log.Info("sim: power cut", "at", c.stores[i].name)
		dark = append(dark, c.stores[i])
	}
	c.cutPower(dark, rng, 100)
	time.Sleep(millis(rng, []int{1000, 20000}[rng.IntN(2)]))
	return c.heal(ctx)
}

func (c *cluster) cutPower(all []*daemon, rng *rand.Rand, keep int) {
	for _, d := range all {
		d.run.host.Kill(true)
	}
	for _, d := range all {
		d.disk = d.disk.CrashClone(vfs.Crash{Keep: rng.IntN(keep + 1), Tear: rng.IntN(50)}, rng)
		c.reap(d.run.stop)
		d.run = nil
	}
}
