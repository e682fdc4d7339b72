package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server"
)

// A hunt looks only for lost synced bytes. Its faults overlap and hit living writers, since few steps wait for the
// cluster to heal. Each seed draws its steps from a few of the kinds.
//
//	steps     mishaps.go (machines and disks), commands.go (an admin), restore.go; bay.go does what rfsd would
//	clients   crew.go
//	files     ledger.go (changed in place), shelf.go (made and replaced), archive.go (at rest)
//	oracle    verdict.go

const (
	huntSteps = 24
	huntTick  = 100 * time.Millisecond // of the targets, so that their timeouts of 30 ticks end within a step
)

// huntSchemes are used in turn.
var huntSchemes = []placement.Scheme{
	{K: 4, M: 2}, {K: 2, M: 2}, {K: 4, M: 2}, {K: 2, M: 1}, {K: 1, M: 1}, {K: 2, M: 3}, {K: 1, M: 2},
	{K: 2, M: 1}, {K: 4, M: 2}, {K: 4, M: 1}, {K: 2, M: 1},
}

// Only the goroutine of the steps changes the fields of a hunt.
type hunt struct {
	*cluster
	ctx     context.Context
	console *simnet.Host // runs the commands that call targets
	archive *archive
	crew    *crew
	losses  losses
	chores  sync.WaitGroup // commands and faults that outlast their step

	servers []*server.Server      // all that have run
	names   int                   // given to new hosts and directories
	dead    []*daemon             // their disks are gone for good
	givenUp map[*daemon]bool      // they may have been declared lost
	grouped bool                  // a second metadata group was added
	spoiled *daemon               // its disk has bad blocks
	images  map[*daemon]*vfs.Disk // from earlier tenures
	putBack bool                  // an image has replaced a disk

	backup    []byte
	backupMap *placement.Map
	undone    *crew // the one whose work a restore has undone
}

// A mishap is a kind of step. d is a storage daemon that runs. All replicas run before and after a step.
type mishap struct {
	name string
	do   func(h *hunt, d *daemon, rng *rand.Rand)
}

// runHunt runs one seed in a bubble, but leaves out the steps whose bits are set in without.
func runHunt(ctx context.Context, t testing.TB, seed, without uint64, log *slog.Logger) uint64 {
	scheme := huntSchemes[seed%uint64(len(huntSchemes))]
	h := &hunt{ctx: ctx, images: map[*daemon]*vfs.Disk{}, givenUp: map[*daemon]bool{}}
	born := placement.Newest
	if seed%7 == 5 {
		born--
	}
	h.cluster = newCluster(ctx, t, seed, scheme, "", born, false, log)
	defer h.close()
	h.console = h.net.Boot("console")
	h.archive = newArchive(h)
	h.hunting.Store(true)
	if born < placement.Newest {
		h.must("backup", h.backUp(ctx))
		h.upgradeAmidOutages(h.rand(79))
	}
	for _, d := range h.stores[:targets] { // again, with the options of a hunt
		h.takeImage(d, nil)
	}
	older := h.backup
	if h.must("backup", h.backUp(ctx)); older != nil { // the newer one keeps its packs
		h.backup = older
	}
	if seed%10 == 3 { // the crew works there
		h.must("group", h.addGroup(ctx))
	}
	h.crew = newCrew(h)
	h.wait(2 * time.Second)
	h.strike(without)
	h.hunting.Store(false)
	h.crew.rest()
	h.mend()
	h.must("clients", h.crew.finish())
	if err := h.judge(); err != nil {
		t.Errorf("%v: %v", scheme, err)
	}
	t.Logf("%d fsyncs", h.crew.fsyncs.Load())
	h.reportFreed()
	return h.net.Digest()
}

// upgradeAmidOutages raises the cluster version while targets are away. It comes before all other steps, because the
// earlier version promises less to the crew than the oracle demands.
func (h *hunt) upgradeAmidOutages(rng *rand.Rand) {
	h.takeTurn(nil, rng)
	h.insist("cluster upgrade", func(ctx context.Context) error {
		_, err := h.admin.UpgradeCluster(ctx, true)
		return err
	})
	h.takeTurn(nil, rng)
	h.startAll()
}

func (h *hunt) close() {
	if h.crew != nil {
		h.crew.kill()
	}
	h.chores.Wait()
	if d := h.spoiled; d != nil && d.run != nil {
		h.stop(d)
	}
	if p := h.frail().run; p != nil {
		p.host.Kill(false) // it may report its damage
	}
	h.cluster.close()
}

// strike takes the steps. Each has random numbers of its own, so that it stays much the same when others are left out.
func (h *hunt) strike(without uint64) {
	rng := h.rand(0)
	kinds := slices.Concat(shuffled(rng, outages)[:3], shuffled(rng, accidents)[:3], shuffled(rng, commands)[:3])
	if h.seed%4 == 1 { // few power cuts take a reported write that no client sends again
		kinds = append(kinds, slices.Repeat([]mishap{flicker}, len(kinds)/2)...)
	}
	for step := range huntSteps {
		if without&(1<<step) != 0 || h.t.Failed() {
			continue
		}
		rng := h.rand(200 + step)
		wait := millis(rng, oneOf(rng, 20, 20, 300, 300, 300, 3000, 3000, 8000))
		m, dice, up := oneOf(rng, kinds...), rng.IntN(5), h.running(rng)
		if dice < min(len(h.stores)-len(up), 3) || len(up) == 0 {
			for _, d := range shuffled(rng, h.stores) {
				if d.run == nil && rng.IntN(3) > 0 {
					h.t.Logf("step %d: start %s, then %v", step, d.name, wait)
					h.start(d)
				}
			}
		} else {
			h.t.Logf("step %d: %s (%s), then %v", step, m.name, up[0].name, wait)
			m.do(h, up[0], rng)
		}
		h.wait(wait)
	}
}

func oneOf[T any](rng *rand.Rand, all ...T) T { return all[rng.IntN(len(all))] }

func shuffled[T any](rng *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	rng.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

// running returns the storage daemons that run, in a random order.
func (h *hunt) running(rng *rand.Rand) []*daemon {
	return slices.DeleteFunc(shuffled(rng, h.stores), func(d *daemon) bool { return d.run == nil })
}

// frail returns the one replica that may get a wrong clock or a bad disk.
func (h *hunt) frail() *daemon { return h.metas[h.seed/2%replicas] }

// mend does what an admin would: it starts all daemons, ends the drains, and replaces the dead disks.
func (h *hunt) mend() {
	h.startAll()
	h.chores.Wait()
	for len(h.stores) < targets {
		h.grow(nil, nil)
	}
	for _, d := range h.stores {
		h.insist("end of a drain", func(ctx context.Context) error { return h.admin.Drain(ctx, d.id, true) })
	}
	for _, d := range h.dead {
		h.must("the cost of a loss", h.askCost(d))
		h.insist("target lost", func(ctx context.Context) error { return unlessGone(h.giveUp(ctx, d)) })
		h.insist("maintenance", func(ctx context.Context) error {
			return unlessGone(h.admin.Maintain(ctx, d.node.ID, 0))
		})
	}
	for _, d := range h.dead {
		h.insist("target rm", func(ctx context.Context) error { return unlessGone(h.admin.RemoveTarget(ctx, d.id)) })
	}
	h.insist("healing", func(ctx context.Context) error { return errors.Join(h.giveUpForgetful(ctx), h.checkWhole(ctx)) })
}

// giveUpForgetful follows the advice for a target whose new index lacks versions, if no other targets can replace them.
func (h *hunt) giveUpForgetful(ctx context.Context) error {
	d := h.spoiled
	if d == nil || d.run == nil || d.run.server.Barred() == nil {
		return nil
	}
	m, err := h.admin.RefreshMap(ctx)
	for i := 0; err == nil && i < len(m.Pools); i++ {
		p := &m.Pools[i]
		if slices.ContainsFunc(p.Slots, func(s placement.Slot) bool { return m.Needs(p, &s, d.id) }) {
			h.t.Logf("%s is refused, and given up", d.name)
			return h.giveUp(ctx, d)
		}
	}
	return err
}

func (h *hunt) checkWhole(ctx context.Context) error {
	cm, err := h.admin.RefreshMap(ctx)
	if err == nil && !whole(cm) {
		return errNotWhole{cm}
	}
	return err
}

type errNotWhole struct{ *placement.Map }

func (e errNotWhole) Error() string {
	return fmt.Sprintf("slots are not in sync: %+v on %+v", e.Pools, e.Targets)
}
