package server

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/base/pause"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/internal/heal"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// A member that comes back gets the versions that it missed, and drops those that were
// trimmed, deleted or dropped without it.
func TestResync(t *testing.T) { synctest.Test(t, testResync) }

func testResync(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(11, 12))
	for pos := range 4 {
		models := map[stripe.Stripe][][]byte{}
		d := c.member(pos)
		inode := rfs.InodeID(1000 + pos)
		x := func(i uint32) stripe.Stripe { return stripe.Stripe{Inode: inode, Stripe: i} }
		write := func(i uint32, kind int) {
			if models[x(i)] == nil {
				models[x(i)] = c.model()
			}
			var w *write
			if kind == 0 {
				w = c.full(x(i), [][]byte{random(rng, 1+rng.IntN(unit)), random(rng, 1+rng.IntN(unit))})
			} else {
				n := 1 + rng.IntN(9000)
				w = c.partial(x(i), seg(uint8(rng.IntN(2)), uint32(rng.IntN(unit-n)), uint32(n)), random(rng, n))
			}
			w.sendEventually().apply(models[x(i)])
			if rng.IntN(2) == 0 {
				w.commit()
			}
		}
		for i := range uint32(8) {
			write(i, int(i%2))
			write(i, 1)
		}
		dead := c.full(x(50), [][]byte{random(rng, 10), random(rng, 10)}) // its writer dies
		dead.prepare(pos)
		c.full(stripe.Stripe{Inode: inode + 100, Stripe: 0}, [][]byte{random(rng, 10), random(rng, 10)}).send().commit()
		if pos%2 == 0 {
			c.kill(d)
		} else {
			c.stop(d)
		}
		c.down(d)
		for i := range uint32(4) { // missed: overwritten, changed, new
			write(2*i, 0)
			write(2*i+1, 1)
			write(20+i, int(i%2))
		}
		for i := range 4 {
			if i == pos {
				continue
			}
			trim := wire.TagRequest{Common: c.common(x(7), i), Tag: rfs.Tag{HLC: ^uint64(0)}}
			if rep := c.call(trim.Target, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: trim.Target, Key: rfs.ShardKey{Inode: inode + 100}}), nil, nil); rep.Status != wire.StatusOK {
				t.Fatal(rep.Status)
			}
		}
		c.start(d)
		write(30, 0) // while it is being synced, maybe
		write(1, 1)
		c.synced()
		for x, model := range models {
			c.check(x, model)
		}
		c.check(x(50), c.model())
		vs, err := d.s.targets[d.id].versions(rfs.ShardKey{Inode: inode + 100, Shard: uint8(pos)})
		if err != nil || len(vs) > 0 {
			t.Fatalf("position %d has still what was deleted without it: %v, %+v", pos, err, vs)
		}
	}
}

// The whole cluster loses its processes at once and comes back by itself.
func TestColdRestart(t *testing.T) { synctest.Test(t, testColdRestart) }

func testColdRestart(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(13, 14))
	models := map[stripe.Stripe][][]byte{}
	for i := range uint32(6) {
		x := stripe.Stripe{Inode: 5, Stripe: i}
		models[x] = c.model()
		c.full(x, [][]byte{random(rng, unit), random(rng, 1+rng.IntN(unit))}).send().apply(models[x])
		w := c.partial(x, seg(uint8(i%2), 9, 3000), random(rng, 3000)).send()
		w.apply(models[x])
		if i%2 == 0 {
			w.commit(2)
		}
	}
	for _, d := range c.daemons {
		c.kill(d)
	}
	for _, d := range c.daemons {
		c.down(d)
	}
	c.startAll()
	for x, model := range models {
		c.check(x, model)
	}
}

// Clean restarts that the metadata service never noticed need no sync, and keep all promises.
func TestCleanRestart(t *testing.T) { synctest.Test(t, testCleanRestart) }

func testCleanRestart(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(15, 16))
	model := c.model()
	late := c.full(one, [][]byte{random(rng, unit), random(rng, unit)})
	late.prepare(0)
	if rep := c.resolve(one, late.tag); rep.Status != wire.StatusOK {
		t.Fatal(rep.Status)
	}
	for _, d := range c.daemons {
		c.stop(d)
		c.start(d)
	}
	if !c.slot().Syncing.IsEmpty() {
		t.Fatal("a clean restart needs no sync")
	}
	for i := range 4 {
		if rep := late.prepare(i); rep.Status != wire.StatusStaleTag {
			t.Fatalf("a dropped version came back at %d after a restart: %v", i, rep.Status)
		}
	}
	c.check(one, model)
}

// The shards of a drained target move while clients read and write the stripe. Those of a target
// that is lost for good are rebuilt in the same way.
func TestDrain(t *testing.T) { synctest.Test(t, testDrain) }

func testDrain(t *testing.T) {
	for _, lost := range []bool{false, true} {
		c := newTestCluster(t, "ec:2+2", 5)
		rng := rand.New(rand.NewPCG(17, 18))
		models := map[stripe.Stripe][][]byte{}
		for i := range uint32(5) {
			x := stripe.Stripe{Inode: 6, Stripe: i}
			models[x] = c.model()
			c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(models[x])
			c.partial(x, seg(uint8(i%2), 70, 3000), random(rng, 3000)).send().apply(models[x])
		}
		for pos := range 2 {
			old := c.member(pos * 2)
			if lost {
				c.kill(old)
				c.down(old)
			}
			c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.StartDrain(m, old.id) })
			x := stripe.Stripe{Inode: 6, Stripe: 2}
			c.partial(x, seg(1, 5, 30), random(rng, 30)).sendEventually().apply(models[x])
			c.spread()
			c.synced()
			if c.slot().Names(old.id) {
				t.Fatal("the slot still names the drained target")
			}
			for x, model := range models {
				c.check(x, model)
			}
			if !lost {
				c.until("the drained target is empty", func() bool {
					for range old.s.targets[old.id].store.Scan(0, 0, rfs.ShardKey{}) {
						return false
					}
					return true
				})
			} else {
				c.start(old)
			}
			c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.CancelDrain(m, old.id) })
			c.spread()
		}
	}
}

// Two members are lost, and a third is declared down although it lives. No write can have
// returned without the third, so that the slot can be read again when it is back.
func TestFalselyDown(t *testing.T) { synctest.Test(t, testFalselyDown) }

func testFalselyDown(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(31, 32))
	models := map[stripe.Stripe][][]byte{}
	for i := range uint32(4) {
		x := stripe.Stripe{Inode: 7, Stripe: i}
		models[x] = c.model()
		c.full(x, [][]byte{random(rng, unit), random(rng, 1+rng.IntN(unit))}).send().apply(models[x])
		w := c.partial(x, seg(uint8(i%2), 9, 3000), random(rng, 3000)).send()
		w.apply(models[x])
		if i%2 == 0 {
			w.commit()
		}
	}
	for _, pos := range []int{0, 3} {
		d := c.member(pos)
		c.kill(d)
		c.down(d)
	}
	back := c.member(1)
	c.down(back)
	pause.Signal(back.s.agent.beat) // it hears of it
	c.until("the member that was alive all the time is read again", func() bool { return c.meta.get().Readable(c.slot(), 1) })
	c.spread()
	for x, model := range models {
		if !c.looksLike(x, model) {
			t.Errorf("stripe %v is not as it was written", x)
		}
	}
}

// A power failure takes a write from two targets, and the third one that has it is declared
// down. They wait for the third one, although enough targets are up to go on.
func TestOnlyTheAbsentHasIt(t *testing.T) { synctest.Test(t, testOnlyTheAbsentHasIt) }

func testOnlyTheAbsentHasIt(t *testing.T) {
	c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(41, 42))
	model := c.model()
	c.partial(one, seg(0, 0, 3000), random(rng, 3000)).send().commit().apply(model)
	away := c.member(0)
	c.down(away)
	for _, pos := range []int{2, 3} {
		d := c.member(pos)
		after := d.disk.CrashClone(vfs.Crash{}, nil)
		c.stop(d)
		d.disk = after
		c.start(d)
	}
	c.spread()
	c.until("they compare themselves", func() bool {
		s, waiting := c.slot(), c.member(3).s.targets[c.member(3).id]
		return waiting.resync.AwaitsAbsent() || !s.Syncing.Has(2) && !s.Syncing.Has(3)
	})
	pause.Signal(away.s.agent.beat) // it hears of it
	c.until("the third is back", func() bool { return c.meta.get().IsUp(away.id) })
	c.spread()
	c.synced()
	c.check(one, model)
}

// While all members of a slot are down, its incoming targets find no leader.
func TestNobodyToAsk(t *testing.T) { synctest.Test(t, testNobodyToAsk) }

func testNobodyToAsk(t *testing.T) {
	c := newTestCluster(t, "replica:2", 4)
	m, err := placement.SetTargetState(c.meta.get(), placement.Down, c.slot().Members...)
	if err != nil {
		t.Fatal(err)
	}
	sl, _ := peer.Find(m, m.Pools[0].ID, c.slotIn)
	if err := sl.AskLeader(t.Context(), c.daemons[0].s.host, one, rfs.Tag{}, wire.FlagSync); !errors.Is(err, rfs.ErrUnavailable) {
		t.Error(err)
	}
}

// A target compares a slot with its peers, and is then down for a moment before it can report the slot. It has
// missed writes meanwhile, so it does not report the slot but compares it again.
func TestMissedWhileSynced(t *testing.T) { synctest.Test(t, testMissedWhileSynced) }

func testMissedWhileSynced(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(33, 34))
	model := c.model()
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	d := c.member(0)
	c.stop(d)
	c.down(d)
	c.meta.synced = make(chan chan struct{})
	c.start(d)
	said := <-c.meta.synced
	state := func(to placement.TargetState) {
		c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.SetTargetState(m, to, d.id) })
	}
	state(placement.Down)
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	state(placement.Up)
	close(said)
	go func() {
		for said := range c.meta.synced {
			close(said)
		}
	}()
	defer close(c.meta.synced)
	c.synced()
	c.check(one, model)
}

// Each report of slots in sync changes the map for everyone. So slots that get ready during one report share the next.
func TestSlotsAreReportedTogether(t *testing.T) { synctest.Test(t, testSlotsAreReportedTogether) }

func testSlotsAreReportedTogether(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	const slots = 32
	for _, d := range c.daemons {
		c.stop(d)
	}
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
		next := *m
		next.Pools = nil
		return placement.AddPool(&next, "p", c.scheme, unit, cell, slots)
	})
	for _, d := range c.daemons {
		c.start(d)
	}
	c.spread()
	for i := range slots {
		c.slotIn = rfs.SlotID(i)
		c.full(stripe.Stripe{Inode: 5, Stripe: uint32(i)}, [][]byte{{1}, {2}}).send().commit()
	}
	d := c.daemons[0]
	c.stop(d)
	c.down(d)
	c.meta.synced = make(chan chan struct{})
	c.start(d)
	first := <-c.meta.synced
	c.until("all slots are compared", func() bool { return d.s.Stats().StripesCompared >= slots })
	close(first)
	reports := atomic.Int64{}
	go func() {
		for said := range c.meta.synced {
			reports.Add(1)
			close(said)
		}
	}()
	defer close(c.meta.synced)
	c.until("all slots are in sync", func() bool { return len(heal.ToSync(c.meta.get(), d.id)) == 0 })
	if n := reports.Load(); n > 1+heal.SyncSlots { // the last may not have been ready with the others
		t.Errorf("%d more reports for %d slots", n, slots)
	}
}

// A target that is being synced gets more slots, and does not finish with the first ones before it takes them.
func TestNewSlotsDoNotWait(t *testing.T) { synctest.Test(t, testNewSlotsDoNotWait) }

func testNewSlotsDoNotWait(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 4)
	const slots = 16
	for _, d := range c.daemons {
		c.stop(d)
	}
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
		next := *m
		next.Pools = nil
		return placement.AddPool(&next, "p", c.scheme, unit, cell, slots)
	})
	for _, d := range c.daemons {
		c.start(d)
	}
	c.spread()
	for i := range slots {
		c.slotIn = rfs.SlotID(i)
		c.full(stripe.Stripe{Inode: 5, Stripe: uint32(i)}, [][]byte{{1}, {2}}).send().commit()
	}
	d, drained := c.daemons[0], c.daemons[1]
	c.stop(d)
	c.down(d)
	c.meta.synced = make(chan chan struct{})
	c.start(d)
	first := <-c.meta.synced // the metadata service does not answer the first report yet
	was := len(heal.ToSync(c.meta.get(), d.id))
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.StartDrain(m, drained.id) })
	c.spread()
	now := len(heal.ToSync(c.meta.get(), d.id))
	if now <= was {
		t.Fatalf("the target has %d slots to sync after the drain, and %d before", now, was)
	}
	c.until("the new slots are compared too", func() bool { return d.s.Stats().StripesCompared >= int64(now) })
	close(first)
	go func() {
		for said := range c.meta.synced {
			close(said)
		}
	}()
	c.until("all slots are in sync", func() bool {
		return !slices.ContainsFunc(c.daemons, func(d *daemon) bool { return len(heal.ToSync(c.meta.get(), d.id)) > 0 })
	})
	for _, d := range c.daemons { // they may still report
		c.stop(d)
	}
	close(c.meta.synced)
}

// The power fails everywhere after half of the targets have flushed an overwrite that nobody synced. Too
// few targets have it. All of them then have the version that was synced before. That also holds if the half that has
// flushed keeps running, and waits long for the others.
func TestPowerLoss(t *testing.T) {
	simnet.Run(t, "everywhere", func(t *testing.T) { testPowerLoss(t, 0, 1, 2, 3, 4, 5) })
	simnet.Run(t, "in one rack", func(t *testing.T) { testPowerLoss(t, 1, 3, 5) })
}

func testPowerLoss(t *testing.T, dark ...int) {
	c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:4+2", 6)
	rng := rand.New(rand.NewPCG(37, 38))
	write := func() *write {
		return c.full(one, [][]byte{random(rng, unit), random(rng, unit), random(rng, unit), random(rng, unit)}).send().commit()
	}
	flush := func(pos int) {
		for range 2 { // the second frees what the first let go
			if rep := c.call(c.slot().Members[pos], wire.OpSync, wire.AppendCommon(nil, &wire.Common{Target: c.slot().Members[pos]}), nil, nil); rep.Status != wire.StatusOK {
				t.Fatal(rep.Status)
			}
		}
	}
	model := c.model()
	write().apply(model)
	for pos := range 6 {
		flush(pos)
	}
	write()
	wrote := c.slot().Epoch
	for pos := range 3 {
		flush(2 * pos)
	}
	after := map[*daemon]*vfs.Disk{}
	for _, d := range c.daemons {
		after[d] = d.disk.CrashClone(vfs.Crash{}, nil)
	}
	for _, pos := range dark {
		d := c.member(pos)
		c.stop(d)
		if d.disk = after[d]; len(dark) < c.n() {
			c.down(d)
		}
	}
	for range 5 { // the others look for old versions to release
		time.Sleep(releaseEvery)
		for pos := range c.n() {
			if c.member(pos).s != nil {
				flush(pos)
			}
		}
	}
	for _, pos := range dark {
		c.start(c.member(pos))
		c.spread()
	}
	c.synced()
	c.check(one, model)
	if lost := c.slot().Lost; !lost.Meet(placement.Epochs{First: wrote, End: wrote + 1}) {
		t.Errorf("a write of epoch %d is gone, and the map says that only those of epochs %v may be", wrote, lost)
	}
}

// A repair that arrives after its inode was deleted leaves nothing behind. Targets that missed the DELETE
// learn of it from one that got it.
func TestRepairAfterDelete(t *testing.T) { synctest.Test(t, testRepairAfterDelete) }

func testRepairAfterDelete(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(35, 36))
	w := c.full(one, [][]byte{random(rng, 100), random(rng, 100)}).send().commit()
	d := c.member(1)
	if rep := c.call(d.id, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: d.id, Key: rfs.ShardKey{Inode: one.Inode}}), nil, nil); rep.Status != wire.StatusOK {
		t.Fatal(rep.Status)
	}
	c.session = 0 // a leader that had asked before
	hdr, payload := w.at(1)
	hdr[61] |= wire.FlagRepair | wire.FlagComplete
	src := c.buf(payload)
	defer src.Release()
	if rep := c.call(d.id, wire.OpPrepare, hdr, peer.Prefix(src, len(payload)), nil); rep.Status != wire.StatusStale {
		t.Fatal(rep.Status)
	}
	has := func(pos int) bool {
		d := c.member(pos)
		vs, err := d.s.targets[d.id].versions(rfs.ShardKey{Inode: one.Inode, Stripe: one.Stripe, Shard: uint8(pos)})
		if err != nil {
			t.Fatal(err)
		}
		return len(vs) > 0
	}
	if has(1) || !has(0) {
		t.Fatalf("a target has versions of an inode that it deleted: %v, another one: %v", has(1), has(0))
	}
	c.until("the stripe is settled", func() bool { return c.resolve(one, w.tag).Status == wire.StatusOK })
	for pos := range c.n() {
		if has(pos) {
			t.Errorf("position %d has versions of a deleted inode", pos)
		}
	}
}

// A target that missed the DELETE of a file still has a version. The stripe can be settled nevertheless.
func TestRestOfADeletedFile(t *testing.T) { synctest.Test(t, testRestOfADeletedFile) }

func testRestOfADeletedFile(t *testing.T) {
	c := newTestCluster(t, "ec:4+2", 6)
	rng := rand.New(rand.NewPCG(45, 46))
	w := c.full(one, [][]byte{random(rng, 100), random(rng, 100), random(rng, 100), random(rng, 100)}).send().commit()
	for pos := 1; pos < c.n(); pos++ {
		id := c.member(pos).id
		if rep := c.call(id, wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: id, Key: rfs.ShardKey{Inode: one.Inode}}), nil, nil); rep.Status != wire.StatusOK {
			t.Fatal(rep.Status)
		}
	}
	c.until("the stripe is settled", func() bool { return c.resolve(one, w.tag).Status == wire.StatusOK })
	d := c.member(0)
	if vs, err := d.s.targets[d.id].versions(c.common(one, 0).Key); err != nil || len(vs) > 0 {
		t.Errorf("it still has %v, %v", vs, err)
	}
}

// A fold that is under way when its inode is deleted leaves nothing behind.
func TestFoldAfterDelete(t *testing.T) { synctest.Test(t, testFoldAfterDelete) }

func testFoldAfterDelete(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Idle: time.Hour} })
	rng := rand.New(rand.NewPCG(43, 44))
	c.full(one, [][]byte{random(rng, 3000), random(rng, 3000)}).send().commit()
	c.partial(one, seg(0, 10, 100), random(rng, 100)).send().commit()
	d := c.member(c.leader())
	var first atomic.Bool
	deleted := make(chan struct{}) // no sync.Once: time stands still in a bubble while somebody waits for a mutex
	var refused atomic.Int32
	host := *d.s.host
	host.Send = func(ctx context.Context, m *placement.Map, id rfs.TargetID, op wire.Op, hdr []byte, src, dst transport.Buf) (transport.Reply, error) {
		if op != wire.OpPrepare {
			return d.s.send(ctx, m, id, op, hdr, src, dst)
		}
		if !first.Swap(true) { // the leader has read the stripe
			for i := range c.n() {
				r := c.common(one, i)
				r.Session = 0
				if _, err := d.s.host.Call(ctx, m, r.Target, wire.OpDelete, wire.AppendCommon(nil, &r), nil, nil); err != nil {
					t.Error(err)
				}
			}
			close(deleted)
		}
		<-deleted
		rep, err := d.s.send(ctx, m, id, op, hdr, src, dst)
		if err == nil && rep.Status == wire.StatusStale {
			refused.Add(1)
		}
		pos := c.slot().Position(id)
		if vs, err := c.daemon(id).s.targets[id].versions(c.common(one, pos).Key); err != nil || len(vs) > 0 {
			t.Errorf("position %d has versions of a deleted inode: %v, %v", pos, vs, err)
		}
		return rep, err
	}
	job := heal.New(&host, d.s.opts.Heavy, maps.Keys(d.s.targets)).Job(c.job(d, one).Slot, one)
	err := d.s.leader.Fold(t.Context(), &d.s.targets[d.id].chores, job, rfs.Tag{})
	if !errors.Is(err, rfs.ErrStale) || int(refused.Load()) != c.n() {
		t.Errorf("%d of %d positions refused a fold of a deleted inode: %v", refused.Load(), c.n(), err)
	}
}
