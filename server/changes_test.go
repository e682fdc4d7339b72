package server

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// restingStripes is the number of stripes that a resting cluster begins with.
const restingStripes = 12

// A resting cluster has one slot of 2+2 with empty change sets. Each of its stripes is a file of its own.
type resting struct {
	*cluster
	rng    *rand.Rand
	models map[stripe.Stripe][][]byte
}

func runResting(t *testing.T, name string, targets int, story func(c *resting)) {
	simnet.Run(t, name, func(t *testing.T) {
		c := &resting{rng: rand.New(rand.NewPCG(51, 52)), models: map[stripe.Stripe][][]byte{}}
		c.cluster = newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", targets)
		for i := range restingStripes {
			c.overwrite(i)
		}
		c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version8) })
		c.spread()
		c.rest()
		story(c)
		for x, model := range c.models {
			c.check(x, model)
		}
	})
}

func nth(i int) stripe.Stripe { return stripe.Stripe{Inode: rfs.InodeID(100 + i)} }

func (c *resting) fresh(i int) *write {
	return c.full(nth(i), [][]byte{random(c.rng, 100), random(c.rng, 100)})
}

func (c *resting) overwrite(i int) {
	c.models[nth(i)] = c.model()
	c.fresh(i).sendEventually().commit().apply(c.models[nth(i)])
}

// remove sends a TRIM or a DELETE of a stripe to some positions.
func (c *resting) remove(op wire.Op, i int, positions ...int) {
	c.models[nth(i)] = c.model()
	tag := c.nextTag()
	for _, pos := range positions {
		r := wire.TagRequest{Common: c.common(nth(i), pos), Tag: tag}
		if rep := c.call(r.Target, op, wire.AppendTagRequest(nil, &r), nil, nil); rep.Status != wire.StatusOK {
			c.t.Fatal(rep.Status)
		}
	}
}

func (c *resting) store(pos int) *chunkstore.Store {
	d := c.member(pos)
	return d.s.targets[d.id].store
}

// rest leaves time for a reminder and some rounds, while the given members flush. By default all do.
func (c *resting) rest(flushing ...int) {
	if flushing == nil {
		flushing = []int{0, 1, 2, 3}
	}
	for range 20 {
		time.Sleep(5 * time.Second)
		for _, pos := range flushing {
			if err := c.store(pos).Sync(context.Background()); err != nil {
				c.t.Fatal(err)
			}
		}
	}
}

// cut cuts the power of a member.
func (c *resting) cut(pos int) {
	d := c.member(pos)
	after := d.disk.CrashClone(vfs.Crash{}, nil)
	c.stop(d)
	d.disk = after
	c.down(d)
}

// back starts a member, and checks how many stripes it compares.
func (c *resting) back(pos int, want int64) {
	c.t.Helper()
	c.start(c.member(pos))
	c.until("it is in sync", func() bool { return c.meta.get().Readable(c.slot(), pos) })
	c.spread()
	if got := c.member(pos).s.Stats().StripesCompared; got != want {
		c.t.Errorf("position %d compared %d stripes, want %d", pos, got, want)
	}
}

func (c *resting) comparedAtMost(most int64) {
	c.t.Helper()
	for _, d := range c.daemons {
		if n := d.s.Stats().StripesCompared; n > most {
			c.t.Errorf("%s compared %d stripes, want at most %d", d.node.Name, n, most)
		}
	}
}

func TestReturnComparesWhatChanged(t *testing.T) {
	runResting(t, "in a rolling restart", 4, func(c *resting) {
		for pos := range 4 {
			c.stop(c.member(pos))
			c.down(c.member(pos))
			for i := range pos {
				c.overwrite(3*pos + i)
			}
			c.back(pos, int64(pos))
		}
	})
	runResting(t, "although rounds saw the changes on only some members", 4, func(c *resting) {
		c.remove(wire.OpTrim, 0, 1, 2, 3)
		c.remove(wire.OpDelete, 1, 1, 2, 3)
		c.fresh(2).prepare(0)
		c.rest()
		c.overwrite(3)
		c.rest(1, 2, 3)
		c.cut(0)
		c.back(0, 4)
		if vs, err := c.store(0).Versions(c.common(nth(2), 0).Key); err != nil || len(vs) != 1 {
			c.t.Errorf("the version that only the returning target had was not dropped: %+v, %v", vs, err)
		}
	})
	runResting(t, "after a power cut of all", 4, func(c *resting) {
		c.overwrite(0) // two members will have it, which is enough
		c.rest(1, 2)
		c.fresh(1).send().commit() // one member will have it, and must go back to its held version
		c.rest(1)
		for pos := range 4 {
			c.cut(pos)
		}
		c.startAll()
		c.comparedAtMost(2 * 2)
	})
}

func TestReturnLearnsFromAnIncomingTarget(t *testing.T) {
	runResting(t, "", 5, func(c *resting) {
		spare := c.daemons[slices.IndexFunc(c.daemons, func(d *daemon) bool { return !c.slot().Names(d.id) })]
		for pos := range 4 {
			c.cut(pos)
		}
		c.stop(spare)
		c.opts.Tick = time.Hour // its own resync fails now, and does not try again
		c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) {
			return placement.StartMoves(m, []placement.Move{{Index: 2, From: m.Pools[0].Slots[0].Members[2], To: spare.id}})
		})
		c.start(spare)
		time.Sleep(time.Second)
		c.opts.Tick = 0

		w := c.partial(nth(0), seg(0, 0, 10), random(c.rng, 10))
		w.apply(c.models[nth(0)])
		c.models[nth(2)] = c.model()
		store := spare.s.targets[spare.id].store
		err := errors.Join(store.Trim(nth(1).Inode, 0, rfs.Tag{HLC: 1}), store.Trim(nth(2).Inode, 0, c.nextTag()))
		if rep := w.prepareAt(spare.id, 2); rep.Status != wire.StatusUnavailable {
			c.t.Errorf("a spare that cannot order a client's write answers %v", rep.Status)
		}
		session := c.session
		c.session = 0 // as a leader sends it
		if rep := w.prepareAt(spare.id, 2); rep.Status != wire.StatusOK || err != nil {
			c.t.Fatal(rep.Status, err)
		}
		c.session = session
		for pos := range 4 {
			c.start(c.member(pos))
		}
		c.spread()
		c.synced()
		c.comparedAtMost(4 * 2) // a member may start again each time that another one gets in sync
	})
}

func TestReturnWaitsForTheLastCopyWithoutALimit(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.partial(nth(0), seg(0, 0, 10), random(c.rng, 10)).send().commit().apply(c.models[nth(0)])
		c.cut(2)
		c.cut(3)
		c.stop(c.member(0)) // it flushes, as for an fsync
		c.down(c.member(0))
		c.start(c.member(2))
		c.start(c.member(3))
		c.spread()
		time.Sleep(2 * time.Minute)
		if s := c.slot(); !s.Syncing.Has(2) || !s.Syncing.Has(3) {
			c.t.Errorf("the parity targets went on without the data target: %+v", s)
		}
		_, base, _, _ := c.readAt(nth(1), 1, 0, 0, rfs.Tag{})
		for flags, want := range map[uint8]wire.Status{
			wire.FlagExact: wire.StatusOK, wire.FlagOverlays: wire.StatusUnavailable, 0: wire.StatusUnavailable,
		} {
			if _, _, _, st := c.readAt(nth(1), 2, flags, 0, base.Base); st != want {
				c.t.Errorf("a member that is not in sync answers a READ with flags %d: %v", flags, st)
			}
		}
		c.start(c.member(0))
		c.spread()
		c.synced()
		c.check(nth(0), c.models[nth(0)])
	})
}

func TestReturnComparesAllAsTheLastResort(t *testing.T) {
	runResting(t, "after the loss of flushed changes", 4, func(c *resting) {
		snapshot := c.member(0).disk.Fork()
		c.overwrite(0)
		c.rest()
		c.cut(0)
		c.member(0).disk = snapshot
		c.back(0, restingStripes)
		c.rest()
		c.cut(0)
		c.back(0, 0)
	})
	runResting(t, "after all that knew of a change were replaced", 7, func(c *resting) {
		c.cut(0)
		c.remove(wire.OpTrim, 0, 1, 2, 3)
		c.replaceAllButFirst()
		c.back(0, restingStripes)
	})
}

func (c *resting) replaceAllButFirst() {
	var moves []placement.Move
	for _, d := range c.daemons {
		if pos := len(moves) + 1; !c.slot().Names(d.id) {
			moves = append(moves, placement.Move{Index: pos, From: c.member(pos).id, To: d.id})
		}
	}
	c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) { return placement.StartMoves(m, moves) })
	c.spread()
	c.synced()
}

// The TRIM went to other slots only, and the writer's clock was behind it.
func TestBytesBelowACopiedFloorStay(t *testing.T) {
	runResting(t, "", 7, func(c *resting) {
		c.upgrade()
		floor := chunkstore.Floor{Inode: nth(0).Inode, Tag: c.nextTag()}
		for pos := range 4 {
			if err := c.store(pos).CopyFloor(floor); err != nil {
				c.t.Fatal(err)
			}
		}
		c.cut(0)
		c.replaceAllButFirst()
		if got := c.store(1).CopiedFloor(floor.Inode, 0); got != floor.Tag {
			c.t.Errorf("a new member has the floor %v, want %v", got, floor.Tag)
		}
		c.back(0, restingStripes)
	})
}

func (c *resting) upgrade() {
	c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Newest) })
	c.spread()
}

// The new members have crashed, so their lack of the overlay proves nothing.
func TestATruncationOutlastsTheTargetsThatSawIt(t *testing.T) {
	runResting(t, "", 7, func(c *resting) {
		c.upgrade()
		c.partial(nth(0), seg(0, 0, 10), random(c.rng, 10)).send().commit()
		c.rest()
		c.cut(0)
		c.remove(wire.OpTrim, 0, 1, 2, 3)
		c.replaceAllButFirst()
		for pos := 1; pos < 4; pos++ {
			c.cut(pos)
		}
		for pos := range 4 {
			c.start(c.member(pos))
		}
		c.spread()
		c.synced()
	})
}

// The stripes of a change set need several requests, and their versions need several replies to one request.
func TestLongChangeSet(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		const stripes = 700
		zeros := make([]chunkstore.Segment, 30)
		for i := range zeros {
			zeros[i] = chunkstore.Segment{Zero: true, Off: uint32(2 * i), Len: 1}
		}
		for i := range uint32(stripes) {
			v := chunkstore.Version{Tag: c.nextTag(), Kind: chunkstore.Partial, Segments: zeros}
			if err := c.store(0).Put(rfs.ShardKey{Inode: 9, Stripe: i}, v, nil, nil); err != nil {
				c.t.Fatal(err)
			}
		}
		host := c.member(1).s.host
		sl, _ := peer.Find(c.meta.get(), 0, 0)
		sets, err := peer.AskChanges(c.ctx(), host, sl, peer.StepList)
		if err != nil {
			c.t.Fatal(err)
		}
		ctx := c.ctx()
		lists, err := sets.Inventory(ctx, peer.AskBy(host, sl.Map))
		if err != nil {
			c.t.Fatal(err)
		}
		for i := range uint32(stripes + 1) {
			if x, stored, err := lists.Next(ctx); err != nil || (stored == nil) != (i == stripes) || stored != nil && x.Stripe != i {
				c.t.Fatalf("entry %d is %v with %d members: %v", i, x, len(stored), err)
			}
		}
	})
}

func TestMalformedChanges(t *testing.T) {
	simnet.Run(t, "", func(t *testing.T) {
		c := newTestCluster(t, "replica:2", 2)
		sl, _ := peer.Find(c.meta.get(), 0, 0)
		for step, tail := range map[uint8][]byte{peer.StepVersions: {1}, peer.StepClear: {2, 0, 1}, 99: nil} {
			id := sl.Members[0]
			if rep := c.call(id, wire.OpChanges, append(sl.Step(id, step), tail...), nil, nil); rep.Status != wire.StatusBadRequest {
				t.Errorf("step %d: %v", step, rep.Status)
			}
		}
	})
}

// A stripe that cannot be rebuilt does not keep the others from a returning target, and only it is tried again.
func TestReturnGoesPastALostStripe(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		back := c.member(0)
		c.cut(0)
		const lost = 2 * 8 // more than are resolved at a time
		for i := range lost + restingStripes {
			if i >= lost {
				c.overwrite(i)
				continue
			}
			w := c.fresh(i).send().commit()
			for _, pos := range []int{1, 2} {
				disk := c.member(pos).disk
				if err := disk.FlipBit(diskData, find(c.t.(*testing.T), disk, w.shards[pos]), 3); err != nil {
					c.t.Fatal(err)
				}
			}
		}
		c.start(back)
		time.Sleep(15 * time.Second)
		for i := lost; i < lost+restingStripes; i++ {
			if vs, err := c.store(0).Versions(c.common(nth(i), 0).Key); err != nil || len(vs) != 1 {
				c.t.Fatalf("the returning target has %+v of stripe %d: %v", vs, i, err)
			}
		}
		if c.meta.get().Readable(c.slot(), 0) {
			c.t.Error("the target serves reads, although it has old versions")
		}
		for i := range lost {
			c.remove(wire.OpDelete, i, 0, 1, 2, 3)
		}
		c.synced()
		c.comparedAtMost(lost + restingStripes)
	})
}

// With a spare in a parity position, a write to an empty shard reaches no target that has the short Full version.
func TestAnOverlayGoesAboveAShortStripeWithoutParity(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		x := nth(restingStripes)
		late := c.partial(x, seg(1, 0, 10), random(c.rng, 10)) // its writer's clock is behind
		short := c.full(x, [][]byte{random(c.rng, 100), nil}).send().commit()
		c.rest()
		for pos := 2; pos < 4; pos++ {
			c.stop(c.member(pos))
			c.down(c.member(pos))
		}
		rep := late.prepare(1)
		if tag, _ := wire.DecodeTagReply(rep.Header); rep.Status != wire.StatusStaleTag || tag != short.tag {
			c.t.Errorf("below the Full version: %v, %v", rep.Status, tag)
		}
		if late.tag = c.nextTag(); late.prepare(1).Status != wire.StatusOK {
			c.t.Error("a higher tag is refused")
		}
		c.stop(c.member(0)) // only the shard with a complete version can do without its answer
		for y, want := range map[stripe.Stripe]wire.Status{x: wire.StatusUnavailable, nth(0): wire.StatusOK} {
			if rep := c.partial(y, seg(1, 0, 10), random(c.rng, 10)).prepare(1); rep.Status != want {
				c.t.Errorf("an overlay on %v: %v, want %v", y, rep.Status, want)
			}
		}
		clear(c.models)
	})
}
