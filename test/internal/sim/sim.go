package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs"
	"rfs/placement"
)

// run runs one seed in a bubble. It returns a digest of all messages on the network. born is the cluster
// version of the earlier release that the run begins with, or 0.
func run(ctx context.Context, t testing.TB, seed uint64, scheme placement.Scheme, b bug, born placement.Version, log *slog.Logger) uint64 {
	grouped, released := hasGroups(seed, b, born), born != 0
	if grouped && !released {
		born = placement.Newest
	}
	c := newCluster(ctx, t, seed, scheme, b, born, released, log)
	defer c.close()
	if grouped {
		c.must("groups", c.addGroups(ctx))
	}
	h := &history{began: time.Now(), deaths: map[string]int64{}, removedSmall: map[rfs.InodeID]bool{}}
	early := c.forkMetas()
	if err := c.run(ctx, h); err != nil {
		t.Error(err)
	} else if err := h.check(); err != nil {
		t.Error(err)
	}
	if err := c.reapply(early); err != nil {
		t.Error(err)
	}
	return c.net.Digest()
}

// run lets workers use the cluster during a storm. Then it checks that the data survives a power cut (in some seeds),
// the successive loss of as many targets as can be rebuilt elsewhere, and finally the loss of m more.
func (c *cluster) run(ctx context.Context, h *history) error {
	ids, err := makeFiles(ctx, c)
	if err != nil {
		return err
	}
	// A cluster of version 1 gets its quotas only after the upgrade. Some other runs get them late too, because
	// clients take different code paths without quotas.
	late := c.version() < placement.Version2 || c.released == nil && c.seed%8 == 4
	if !late {
		if err := c.setQuotas(ctx); err != nil {
			return err
		}
	}
	retention, err := c.beginRetention(ctx)
	if err != nil {
		return err
	}
	newWorker := func(name string, i int, noCache bool) *worker {
		return &worker{c: c, h: h, name: name, rng: c.rand(100 + i), ids: ids, number: i, noCache: noCache}
	}
	if c.shares() && c.version() >= placement.Version4 {
		if err := c.beginSharing(ctx); err != nil {
			return err
		}
	}
	if c.mixed {
		if err := c.workInStorm(ctx, newWorker); err != nil {
			return err
		}
		c.mixed = false
	}
	if c.shares() && c.version() < placement.Version4 { // a storm of its own upgrades the cluster
		if err := c.workInStorm(ctx, newWorker); err != nil {
			return err
		}
		if err := c.beginSharing(ctx); err != nil {
			return err
		}
	}
	if err := c.workInStorm(ctx, newWorker); err != nil {
		return err
	}
	if late {
		if err := c.setQuotas(ctx); err != nil {
			return err
		}
	}
	time.Sleep(recovery)
	h.endUnsure()
	if err := c.agree(ctx); err != nil {
		return err
	}
	before, err := newWorker("reader", clients, false).readAll(ctx)
	if err != nil {
		return err
	}
	if err := c.checkGroups(ctx, h); err != nil {
		return err
	}
	if c.sharing == nil || c.seed%2 == 1 { // otherwise snapshots and clones must survive the faults below
		if err := c.checkRemoved(ctx, retention, newWorker("restorer", clients, false)); err != nil {
			return err
		}
	}
	rng := c.rand(1)
	if c.seed%4 == 0 {
		if c.sharing != nil {
			err = newWorker("copier", clients, false).copyAndDie(ctx)
		} else {
			err = newWorker("publisher", clients, false).publishAndDie(ctx)
		}
		if err := cmp.Or(err, c.blackout(ctx, rng, 100), c.agree(ctx)); err != nil {
			return err
		}
		// Bytes that were not synced may be lost, so the checks of the history begin anew here.
		for _, o := range h.made {
			o.written = false
		}
		h.small = nil
		if before, err = newWorker("witness", clients, false).readAll(ctx); err != nil {
			return err
		}
		h.ops = slices.DeleteFunc(h.ops, func(o *op) bool { return o.client == "witness" })
		if err := h.checkSynced(before); err != nil {
			return err
		}
	}
	if c.isGrouped() { // the faults below concern only the targets
		return nil
	}
	if c.seed%2 == 1 {
		if err := c.returns(ctx, c.rand(2)); err != nil {
			return err
		}
	}
	if c.hasBadSectors() { // the losses below show whether all was repaired
		if err := c.spoilAndScrub(ctx, rng); err != nil {
			return err
		}
	}
	order, width, m := rng.Perm(targets+1), c.scheme.Width(), int(c.scheme.M)
	for _, i := range order[:targets+1-width] {
		if err := c.lose(ctx, c.stores[i], rng); err != nil {
			return err
		}
	}
	for _, i := range order[targets+1-width:][:m] {
		c.crash(c.stores[i], rng)
	}
	after, err := newWorker("survivor", clients+1, false).readAll(ctx)
	h.ops = slices.DeleteFunc(h.ops, func(o *op) bool { return o.client == "survivor" })
	for i := range after {
		if err == nil && !slices.Equal(before[i], after[i]) {
			err = fmt.Errorf("file %d, when only %d targets are left:\n%v, and was\n%v", i, width-m, after[i], before[i])
		}
	}
	return err
}

// checkRemoved removes the snapshots and clones, and empties the trash. It then checks that the targets store, and the
// quotas count, only the remaining files.
func (c *cluster) checkRemoved(ctx context.Context, p *retention, w *worker) error {
	if c.sharing != nil {
		if err := w.endSharing(ctx); err != nil {
			return err
		}
	}
	if err := c.endRetention(ctx, p, w); err != nil {
		return err
	}
	return cmp.Or(c.deleted(ctx), c.counted(ctx))
}

// recovery is how long it takes until the sessions of dead clients have ended, and their writes are complete or gone.
const recovery = 15 * time.Second

// longestStorm limits the duration of a storm. In an endless storm a call might never return.
const longestStorm = time.Minute

// workInStorm has workers use the cluster in a storm, and returns when all slots are in sync again.
func (c *cluster) workInStorm(ctx context.Context, newWorker func(string, int, bool) *worker) error {
	c.calmAt = time.Now().Add(longestStorm)
	storming, calm := context.WithDeadline(ctx, c.calmAt)
	defer calm()
	var workers, storm errgroup.Group
	storm.Go(func() error { return c.storm(storming) })
	storm.Go(func() error { return c.limited(storming) })
	if !c.mixed {
		storm.Go(func() error { _ = c.upgrade(storming); return nil }) // it may fail until the storm has ended
	}
	for i := range clients {
		w := newWorker(fmt.Sprint("client", i), i, i > 0 && c.seed%2 == 0)
		w.released = c.released != nil && (c.seed/4+uint64(i))%2 == 0
		// The last client dies after 0 to k+m of its PREPAREs are answered. The seed chooses the number.
		dies := 0
		if i == clients-1 {
			dies = steps / 2
		}
		workers.Go(func() error { return w.run(ctx, dies, int(c.seed%uint64(c.scheme.Width()+1))) })
	}
	err := workers.Wait()
	calm()
	if err := errors.Join(storm.Wait(), err); err != nil {
		return err
	}
	if err := c.heal(ctx); err != nil || c.mixed {
		return err
	}
	if err := c.exchange(ctx); err != nil {
		return err
	}
	return c.upgrade(ctx)
}
