package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"syscall"
	"time"

	"rfs/internal/vfs"
)

// outages take storage daemons away, and leave their disks intact.
var outages = []mishap{
	{"stop", func(h *hunt, d *daemon, _ *rand.Rand) { h.stop(d) }},
	{"crash", (*hunt).crash},
	{"others take their turn", (*hunt).takeTurn},
	{"servers retire", (*hunt).retire},
	{"power cut of a rack", func(h *hunt, _ *daemon, rng *rand.Rand) {
		h.lull(rng)
		all := h.running(rng)
		h.cutPower(all[:1+rng.IntN(len(all))], rng, oneOf(rng, 0, 100))
	}},
	{"power cut of the site", func(h *hunt, _ *daemon, rng *rand.Rand) {
		h.lull(rng)
		h.cutPower(append(h.running(rng), h.metas...), rng, oneOf(rng, 0, 100))
		h.hitClients(rng)
		for _, d := range h.metas {
			h.startMeta(d)
		}
	}},
	flicker,
	{"cut off", func(h *hunt, d *daemon, rng *rand.Rand) { h.cutOff(d.name, h.metas, millis(rng, 8000)) }},
	{"disk hangs", (*hunt).hang},
}

var flicker = mishap{"the power flickers", func(h *hunt, _ *daemon, rng *rand.Rand) {
	h.lull(rng)
	h.cutPower(h.running(rng), rng, oneOf(rng, 0, 100))
	h.hitClients(rng)
	h.startAll()
	h.wait(millis(rng, 8000))
}}

// accidents are the other faults.
var accidents = []mishap{
	{"link fails", func(h *hunt, d *daemon, rng *rand.Rand) {
		_ = h.breakLink(h.ctx, rng)
		h.cutOff(d.name, h.running(rng)[1:], millis(rng, 4000))
	}},
	{"link is slow", (*hunt).throttle},
	{"client dies", func(h *hunt, _ *daemon, rng *rand.Rand) {
		if m := oneOf(rng, h.crew.desks...).current(); m != nil && rng.IntN(2) == 0 {
			m.countdown.arm(rng.IntN(2 * h.scheme.Width()))
		} else {
			h.crew.doomed.Store(true)
		}
	}},
	{"client is cut off", func(h *hunt, _ *daemon, rng *rand.Rand) {
		from := oneOf(rng, h.metas, h.stores, slices.Concat(h.metas, h.stores))
		h.cutOff(oneOf(rng, h.crew.desks...).name, from, millis(rng, 10000))
	}},
	{"replicas fail", func(h *hunt, _ *daemon, rng *rand.Rand) { _ = h.breakMeta(h.ctx, rng) }},
	{"replica rots", (*hunt).rotReplica},
	{"clocks jump", func(h *hunt, d *daemon, rng *rand.Rand) {
		for _, d := range []*daemon{d, h.frail()} {
			h.jumps.Store(d.name, oneOf(rng, 0, -2*time.Hour, 2*time.Hour, 365*24*time.Hour))
		}
		if rng.IntN(2) == 0 { // it boots with that clock
			h.stop(d)
			h.start(d)
		}
	}},
	{"disk dies", func(h *hunt, d *daemon, rng *rand.Rand) {
		if len(h.dead) <= int(h.scheme.M) && h.spoiled == nil {
			h.crash(d, rng)
			h.bury(d)
		}
	}},
	{"bad blocks", (*hunt).rotTarget},
	{"old image", (*hunt).useImage},
	{"backup or restore", (*hunt).backUpOrRestore},
}

// throttle slows one direction of a server's link, sometimes until its target is set aside.
func (h *hunt) throttle(d *daemon, rng *rand.Rand) {
	rates, long := shuffled(rng, []int{0, trickle}), millis(rng, 20000)
	name := oneOf(rng, d, d, oneOf(rng, h.metas...)).name
	h.net.Throttle(name, rates[0], rates[1])
	h.chores.Go(func() {
		time.Sleep(long)
		h.net.Throttle(name, 0, 0)
	})
}

const trickle = 20 << 10 // bytes a second

// lull lets unsynced writes gather.
func (h *hunt) lull(rng *rand.Rand) {
	h.crew.careless.Store(true)
	defer h.crew.careless.Store(false)
	h.wait(millis(rng, 3000))
}

// hitClients lets a power cut reach some compute nodes, or their switches.
func (h *hunt) hitClients(rng *rand.Rand) {
	for _, d := range h.crew.desks {
		if m, dice := d.current(), rng.IntN(3); m != nil && dice == 0 {
			m.host.Kill(true)
		} else if dice == 1 {
			h.cutOff(d.name, h.stores, millis(rng, 10000))
		}
	}
}

func (h *hunt) cutOff(name string, from []*daemon, long time.Duration) {
	for _, d := range from {
		h.net.Cut(name, d.name, long)
	}
}

// bury notes that a daemon will never run again.
func (h *hunt) bury(d *daemon) {
	h.dead, h.stores = append(h.dead, d), slices.DeleteFunc(h.stores, func(x *daemon) bool { return x == d })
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
				h.start(d)
			}
		}
		h.wait(targetLease + millis(rng, 6000))
	}
}

// retire drains some targets, and stops them before they are empty.
func (h *hunt) retire(_ *daemon, rng *rand.Rand) {
	up := h.running(rng)
	for _, d := range up[:1+rng.IntN(len(up))] {
		if h.drain(d, false) == nil {
			defer h.stop(d)
		}
	}
}

// hang makes the disk of a target or a replica hang for a while. A long wait fails the target.
func (h *hunt) hang(d *daemon, rng *rand.Rand) {
	const timeout = 3 * targetLease
	d = oneOf(rng, d, d, oneOf(rng, h.metas...))
	long, s, answer := millis(rng, 12000), d.run.server, d.disk.Hang()
	h.chores.Go(func() {
		defer answer()
		if time.Sleep(long); long > timeout && s != nil {
			h.reap(func() { s.Fail(errors.New("its disk does not answer")) })
			time.Sleep(time.Second)
		}
	})
}

// rotTarget damages blocks of one target for good. The parity must cover that, so the slots heal and flush first, and
// a run with bad blocks loses no other disk.
func (h *hunt) rotTarget(d *daemon, rng *rand.Rand) {
	if len(h.dead) > 0 || h.losses.gaveUp.Load() || h.putBack {
		return
	}
	victim := cmp.Or(h.spoiled, d)
	if h.startAll(); h.try(10*time.Second, func(ctx context.Context) error { return h.flushWhole(ctx, victim) }) != nil {
		return
	}
	h.spoiled = victim
	h.losses.badBlocks.Store(true)
	switch rng.IntN(4) {
	case 0: // the repairs meet an outage
		defer once(askForScrub)(h, d, rng)
		defer oneOf(rng, outages...).do(h, d, rng)
	case 1, 2: // or reach no other target, until their calls time out
		long := millis(rng, 10000) + 20*time.Second
		defer h.wait(oneOf(rng, 0, long, long))
		defer once(askForScrub)(h, d, rng)
		others := slices.DeleteFunc(h.running(rng), func(d *daemon) bool { return d == h.spoiled })
		h.cutOff(h.spoiled.name, others, long)
	}
	if d = h.spoiled; rng.IntN(2) == 0 {
		h.spoil(d, rng)
		return
	}
	for _, name := range filesOf(d.disk, "t/segments/*") {
		sectors, _ := d.disk.Written(name)
		for range len(sectors) / 50 {
			_ = d.disk.FlipBit(name, oneOf(rng, sectors...)+rng.Int64N(vfs.SectorSize), rng.UintN(8))
		}
	}
}

// flushWhole flushes all targets. It fails if a slot is not whole then, or if d has an unfinished write, which may lack
// shards already.
func (h *hunt) flushWhole(ctx context.Context, d *daemon) error {
	for _, d := range h.stores {
		if d.run == nil {
			return errDied
		}
		if err := d.run.store.Sync(ctx); err != nil {
			return err
		}
	}
	began := time.Now()
	if err := h.checkWhole(ctx); err != nil || time.Since(began) > huntTick { // new writes would be unflushed
		return cmp.Or(err, context.DeadlineExceeded)
	}
	for shard, err := range d.run.store.Unsettled() {
		return cmp.Or(err, fmt.Errorf("%v is unsettled", shard.Key))
	}
	return nil
}

func filesOf(disk *vfs.Disk, pattern string) (found []string) {
	names, _ := disk.List(path.Dir(pattern))
	for _, name := range names {
		if ok, _ := path.Match(path.Base(pattern), name); ok {
			found = append(found, path.Join(path.Dir(pattern), name))
		}
	}
	return found
}

// rotReplica damages a table of the frail replica while it runs. Or the replicas go down one by one, its log gets a bad
// byte, and they return in another order.
func (h *hunt) rotReplica(_ *daemon, rng *rand.Rand) {
	d := h.frail()
	if tables := filesOf(d.disk, "meta/*.sst"); len(tables) > 0 && rng.IntN(3) == 0 {
		name := oneOf(rng, tables...)
		if at := rng.Int64N(h.usedBytes(d, name) + 1); rng.IntN(2) == 0 { // a compaction may have removed the file
			_ = d.disk.FlipBit(name, at, rng.UintN(8))
		} else {
			_ = d.disk.Spoil(name, at, syscall.EIO)
		}
		return
	}
	for i, m := range shuffled(rng, h.metas) {
		if h.crash(m, rng); i == 0 {
			h.wait(millis(rng, 6000))
		}
	}
	if logs := filesOf(d.disk, "meta/*.log"); len(logs) > 0 {
		name := slices.Max(logs)
		if end := h.usedBytes(d, name); end > 0 {
			h.must(name, d.disk.FlipBit(name, end-1-rng.Int64N(min(end, oneOf(rng, 300, 10000, end))), rng.UintN(8)))
		}
	}
	for i, m := range shuffled(rng, h.metas) {
		if h.startMeta(m); i == 1 {
			h.wait(millis(rng, 6000))
		}
	}
}

// usedBytes returns the length of a file without the zeros at its end.
func (h *hunt) usedBytes(d *daemon, name string) int64 {
	sectors, _ := d.disk.Written(name)
	f, err := d.disk.Open(name, vfs.ReadOnly)
	h.must(name, err)
	defer f.Close()
	p := make([]byte, vfs.SectorSize)
	for _, off := range slices.Backward(sectors) {
		for n, _ := f.ReadAt(p, off); n > 0; n-- {
			if p[n-1] != 0 {
				return off + int64(n)
			}
		}
	}
	return 0
}

// takeImage copies the disk of a target, with rng while it runs. The restart ends the tenure in which the image would
// pass for the disk after a crash.
func (h *hunt) takeImage(d *daemon, rng *rand.Rand) {
	var image *vfs.Disk
	if rng != nil {
		image = d.disk.CrashClone(vfs.Crash{Keep: 100}, rng)
	}
	if h.stop(d); rng == nil {
		image = d.disk.Fork()
	}
	if h.start(d) && d != h.spoiled {
		h.images[d] = image
	}
}

// useImage takes an image of a target, or starts one: on another machine, or in the original's place.
func (h *hunt) useImage(d *daemon, rng *rand.Rand) {
	switch image, dice := h.images[d], rng.IntN(4); {
	case image == nil || dice == 0:
		h.takeImage(d, oneOf(rng, rng, nil))
	case dice == 1 || h.spoiled != nil:
		twin := h.newHost()
		twin.id, twin.disk, twin.node.ID = d.id, image.Fork(), oneOf(rng, twin.node.ID, d.node.ID)
		if h.start(twin) {
			h.t.Errorf("an old copy has displaced %s", d.name)
		}
		h.stop(twin)
	default:
		h.stop(d)
		original := d.disk
		if d.disk, h.putBack = image.Fork(), true; !h.start(d) {
			h.t.Logf("the image is refused, and %s gets its disk back", d.name)
			h.stop(d)
			d.disk = original
		}
	}
}

func (h *hunt) newHost() *daemon {
	h.names++
	return newDaemon(h.cluster, "store", targets+h.names)
}

func (h *hunt) newName(kind string) string {
	h.names++
	return fmt.Sprint(kind, h.names)
}
