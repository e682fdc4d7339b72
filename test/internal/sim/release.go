package sim

import (
	"context"
	"slices"
	"time"

	"rfs/internal/base/pause"
	"rfs/internal/simnet"
	"rfs/placement"
)

// A release starts processes that run the code of an earlier release.
type release interface {
	format(*daemon) error
	startMeta(*daemon, *simnet.Host)
	startStore(context.Context, *daemon, *simnet.Host)
	startClient(ctx context.Context, m *mount, noCache bool) error
	close() error
}

// releases has the earlier releases, by the cluster version that each brought. It is empty in a binary without their code.
var releases = map[placement.Version]func(*cluster) release{}

// anyReleased reports whether a daemon runs the earlier release.
func (c *cluster) anyReleased() bool {
	return slices.ContainsFunc(append(slices.Clone(c.metas), c.stores...), func(d *daemon) bool { return d.released })
}

// victim returns the daemon that a fault hits, normally ds[i]. Once daemons restart only with today's code, it prefers
// one that still runs the earlier release.
func (c *cluster) victim(ds []*daemon, i int) *daemon {
	if old := slices.IndexFunc(ds, func(d *daemon) bool { return d.released }); !c.mixed && old >= 0 {
		i = old
	}
	return ds[i]
}

// exchange restarts the daemons that still run the earlier release, one after the other.
func (c *cluster) exchange(ctx context.Context) error {
	rng := c.rand(2)
	for _, d := range append(slices.Clone(c.metas), c.stores...) {
		if !d.released {
			continue
		}
		c.crash(d, rng)
		if slices.Contains(c.metas, d) {
			c.startMeta(d)
		}
		if err := c.heal(ctx); err != nil {
			return err
		}
	}
	return nil
}

// upgrade raises the cluster's version to the newest. It retries until it succeeds or ctx ends.
func (c *cluster) upgrade(ctx context.Context) error {
	for {
		_, err := c.admin.UpgradeCluster(ctx, false)
		if err == nil && c.anyReleased() && c.born < placement.Newest {
			c.t.Error("the cluster was upgraded while daemons ran the earlier release")
		}
		if err == nil {
			c.upgraded.Store(true)
		}
		if err == nil || !pause.For(ctx, 100*time.Millisecond) {
			return err
		}
	}
}
