package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"rfs/fsck"
	"rfs/internal/base/pause"
	"rfs/node/health"
	"rfs/placement"
	"rfs/transport"
	"rfs/transport/wire"
)

// A hunt looks only for lost synced bytes. Its faults overlap without a limit and hit living writers (ledger.go), since
// no step waits for the cluster to heal. Each seed draws its steps from a random half of the kinds.

const (
	huntSteps = 24
	huntTick  = 100 * time.Millisecond // of the targets, so that their timeouts of 30 ticks end within a step
)

// huntSchemes are used in turn.
var huntSchemes = []placement.Scheme{{K: 4, M: 2}, {K: 2, M: 2}, {K: 4, M: 2}, {K: 2, M: 1}, {K: 1, M: 1}, {K: 2, M: 3}, {K: 1, M: 2}}

type hunt struct {
	*cluster
	ctx  context.Context
	dead *daemon // its disk is gone for good
}

// A mishap is a kind of step. d is a storage daemon that runs.
type mishap struct {
	name string
	do   func(h *hunt, d *daemon, rng *rand.Rand)
}

var mishaps = []mishap{
	{"stop", func(h *hunt, d *daemon, _ *rand.Rand) { h.stop(d) }},
	{"crash", (*hunt).crash},
	{"others take their turn", (*hunt).takeTurn},
	{"servers retire", (*hunt).retire},
	{"power cut of a rack", func(h *hunt, _ *daemon, rng *rand.Rand) {
		all := h.running(rng)
		h.cutPower(all[:1+rng.IntN(len(all))], rng, 100)
	}},
	{"power cut of the site", func(h *hunt, _ *daemon, rng *rand.Rand) {
		h.cutPower(append(h.running(rng), h.metas...), rng, 100)
		for _, d := range h.metas {
			h.startMeta(d)
		}
	}},
	{"cut off", func(h *hunt, d *daemon, rng *rand.Rand) {
		long := millis(rng, 8000)
		for _, m := range h.metas {
			h.net.Cut(d.name, m.name, long)
		}
	}},
	{"link or client fails", func(h *hunt, _ *daemon, rng *rand.Rand) { _ = h.breakLink(h.ctx, rng) }},
	{"replicas fail", func(h *hunt, _ *daemon, rng *rand.Rand) { _ = h.breakMeta(h.ctx, rng) }},
	{"drain", func(h *hunt, _ *daemon, rng *rand.Rand) { // the service may refuse it
		_ = h.admin.Drain(h.ctx, h.stores[rng.IntN(len(h.stores))].id, rng.IntN(4) == 0)
	}},
	{"maintenance", func(h *hunt, d *daemon, rng *rand.Rand) { _ = h.admin.Maintain(h.ctx, d.node.ID, millis(rng, 20000)) }},
	{"clocks jump", func(h *hunt, d *daemon, rng *rand.Rand) {
		by := []time.Duration{0, -2 * time.Hour, 2 * time.Hour, 365 * 24 * time.Hour}
		for _, d := range []*daemon{d, h.metas[h.seed%replicas]} {
			h.jumps.Store(d.name, by[rng.IntN(len(by))])
		}
	}},
	{"disk dies", func(h *hunt, d *daemon, rng *rand.Rand) {
		if h.dead == nil {
			h.crash(d, rng)
			h.dead, h.stores = d, slices.DeleteFunc(h.stores, func(x *daemon) bool { return x == d })
		}
	}},
}

// runHunt runs one seed in a bubble, but leaves out the steps whose bits are set in without.
func runHunt(ctx context.Context, t testing.TB, seed, without uint64, log *slog.Logger) uint64 {
	scheme := huntSchemes[seed%uint64(len(huntSchemes))]
	h := &hunt{ctx: ctx, cluster: newCluster(ctx, t, seed, scheme, "", placement.Newest, false, log)}
	defer h.close()
	h.hunting.Store(true)
	for _, d := range h.stores[:targets] { // again, with the options of a hunt
		h.stop(d)
		h.startStore(ctx, d)
	}
	books, err := newLedgers(ctx, h.cluster)
	h.must("files", err)
	working, rest := context.WithCancel(ctx)
	var clients errgroup.Group
	for i, b := range books {
		clients.Go(func() error { return b.work(ctx, working, books[(i+1)%len(books)], h.rand(100+i)) })
	}
	h.strike(without)
	h.hunting.Store(false)
	rest()
	h.must("healing", h.mend())
	if err := h.judge(books, clients.Wait()); err != nil {
		t.Errorf("%v: %v", scheme, err)
	}
	t.Logf("%d fsyncs", books[0].fsyncs+books[1].fsyncs)
	return h.net.Digest()
}

// strike takes the steps. Each has random numbers of its own, so that it stays much the same when others are left out.
func (h *hunt) strike(without uint64) {
	kinds := h.rand(0).Perm(len(mishaps))[:len(mishaps)/2]
	for step := range huntSteps {
		if without&(1<<step) != 0 {
			continue
		}
		rng := h.rand(200 + step)
		wait := millis(rng, []int{20, 20, 300, 300, 300, 3000, 3000, 8000}[rng.IntN(8)])
		if up := h.running(rng); rng.IntN(4) < min(len(h.stores)-len(up), 3) || len(up) == 0 {
			for _, i := range rng.Perm(len(h.stores)) {
				if d := h.stores[i]; d.run == nil && rng.IntN(3) > 0 {
					h.t.Logf("step %d: start %s, then %v", step, d.name, wait)
					h.startStore(h.ctx, d)
				}
			}
		} else {
			m := mishaps[kinds[rng.IntN(len(kinds))]]
			h.t.Logf("step %d: %s (%s), then %v", step, m.name, up[0].name, wait)
			m.do(h, up[0], rng)
		}
		time.Sleep(wait)
	}
}

// takeTurn takes m daemons away while the clients write. They return when another one has gone, which may be the only
// one with some of these writes.
func (h *hunt) takeTurn(_ *daemon, rng *rand.Rand) {
	for _, n := range []int{int(h.scheme.M), 1 + rng.IntN(2)} {
		up := h.running(rng)
		for _, d := range up[:min(n, len(up))] {
			if rng.IntN(2) == 0 {
				h.stop(d)
			} else {
				h.cutPower([]*daemon{d}, rng, 0)
			}
		}
		for _, d := range h.stores {
			if !slices.Contains(up, d) {
				h.startStore(h.ctx, d)
			}
		}
		time.Sleep(targetLease + millis(rng, 6000))
	}
}

// retire drains some targets, and stops them before they are empty.
func (h *hunt) retire(_ *daemon, rng *rand.Rand) {
	up := h.running(rng)
	for _, d := range up[:1+rng.IntN(len(up))] {
		if h.admin.Drain(h.ctx, d.id, false) == nil {
			defer h.stop(d)
		}
	}
}

// A slowHealing is a connection between targets on which a rebuild takes seconds. Otherwise no fault would meet one.
type slowHealing struct {
	transport.Conn
	hunting *atomic.Bool
}

func (c slowHealing) Call(ctx context.Context, op wire.Op, hdr []byte, out, in transport.Buf) (transport.Reply, error) {
	if op == wire.OpList && c.hunting.Load() {
		pause.For(ctx, 1500*time.Millisecond)
	}
	return c.Conn.Call(ctx, op, hdr, out, in)
}

// running returns the storage daemons that run, in a random order.
func (h *hunt) running(rng *rand.Rand) (up []*daemon) {
	for _, i := range rng.Perm(len(h.stores)) {
		if h.stores[i].run != nil {
			up = append(up, h.stores[i])
		}
	}
	return up
}

// stop ends a daemon cleanly.
func (c *cluster) stop(d *daemon) {
	d.run.stop()
	d.run.host.Kill(false)
	d.run = nil
}

// mend does what an admin would: it starts all daemons, ends the drains, and gives up the dead disk.
func (h *hunt) mend() error {
	ctx, cancel := context.WithTimeout(h.ctx, longestCall)
	defer cancel()
	insist := func(do func() error) {
		for do() != nil && pause.For(ctx, 200*time.Millisecond) {
		}
	}
	for _, d := range h.stores {
		if d.run == nil {
			h.startStore(h.ctx, d)
		}
		insist(func() error { return h.admin.Drain(ctx, d.id, true) })
	}
	if h.dead != nil {
		insist(func() error { return h.admin.DeclareLost(ctx, h.dead.id) })
		insist(func() error { return h.admin.RemoveTarget(ctx, h.dead.id) })
	}
	return h.heal(ctx)
}

// judge checks the files, fsck and the status. seen is the loss that a client has met. A loss is allowed only if the
// admin has given up a disk, and then both have to report it.
func (h *hunt) judge(books []*ledger, seen error) error {
	time.Sleep(recovery)
	if err := h.heal(h.ctx); err != nil {
		return err
	}
	cm := h.admin.CachedMap()
	isLoud := slices.ContainsFunc(health.Find(&health.Picture{Map: cm, Now: time.Now()}), func(p health.Problem) bool {
		return p.Name == "data_lost"
	})
	var lost error
	for _, b := range books {
		lost = errors.Join(lost, b.audit(h.ctx))
	}
	res, err := fsck.Run(h.ctx, fsck.Config{Meta: h.admin, Transport: h.transport(h.metas[0].run.host), Arena: h.arena})
	if err != nil {
		return err
	}
	isDoubtful := func(f fsck.Finding) bool { return f.Kind == fsck.Doubtful }
	if isLoud && h.dead != nil && slices.ContainsFunc(res.Findings, isDoubtful) {
		h.t.Log("slots are forfeited")
		return nil
	}
	// The unsynced end of a log may be lost.
	res.Findings = slices.DeleteFunc(res.Findings, func(f fsck.Finding) bool {
		return slices.ContainsFunc(books, func(b *ledger) bool { return b.isUnsynced(f.Inode, f.Offset) })
	})
	if isLoud || len(res.Findings) > 0 {
		err = fmt.Errorf("the status reports a loss: %v, and fsck finds %+v", isLoud, res.Findings)
	}
	return cmp.Or(seen, lost, err, h.agree(h.ctx))
}
