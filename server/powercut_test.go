package server

import (
	"errors"
	"math/rand/v2"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/testseed"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// All members lose power while they convert their stores. A leader then counts a version as lost only if its write was
// not synced, or if its file was being removed.
func TestPowerCutInAConversionLosesNothingSynced(t *testing.T) {
	for _, story := range []struct {
		name   string
		before func(c *resting) // the last thing that happens before the cut
		lost   int64
	}{
		{"synced write", func(c *resting) { c.overwrite(0); c.flush(0, 1, 2, 3) }, 0},
		{"write that one member has flushed", func(c *resting) { c.fresh(0).send().commit(); c.flush(1) }, 1},
		{"removal that one member has not flushed", func(c *resting) { c.remove(wire.OpDelete, 0, 0, 1, 2, 3); c.flush(0, 2, 3) }, 1},
	} {
		simnet.Run(t, story.name, func(t *testing.T) {
			c := converting(t)
			story.before(c)
			c.cutAll()
			c.startAll()
			var lost int64
			for _, d := range c.daemons {
				lost += d.s.Stats().Lost
			}
			if lost != story.lost {
				t.Errorf("%d versions are lost, want %d", lost, story.lost)
			}
			for x, model := range c.models {
				c.check(x, model)
			}
		})
	}
}

// Peers that have lost an overwrite with their power answer a SYNC, before the survivor has heard of their crash.
func TestFlushOfARestartedPeerFreesNothing(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		c.flush(0, 1, 2, 3)
		c.fresh(0).send().commit()
		d := c.member(0)
		d.s.fetch <- struct{}{} // its fetches of the map wait
		c.crash(1, 2, 3)
		err := d.s.release(d.s.targets[d.id], 0)
		if _, some := c.store(0).Held(); !some {
			c.t.Errorf("the synced version is freed (%v)", err)
		}
		<-d.s.fetch
		c.spread()
		c.synced()
	})
}

// A member gets an unsynced overwrite by a resync, and never has the synced version below it.
func TestAResyncFlushesWhatItHasCopied(t *testing.T) {
	runResting(t, "", 5, func(c *resting) {
		c.overwrite(0)
		c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) {
			m, err := placement.StartDrain(m, m.Pools[0].Slots[0].Members[0])
			if err != nil {
				return nil, err
			}
			return placement.StartMoves(m, placement.PlanBalance(m, nil, false).Moves)
		})
		c.spread()
		c.until("the move ends", func() bool { return c.slot().IncomingAt(0).IsZero() })
		c.crash(1, 2, 3)
		c.spread()
		c.synced()
	})
}

// crash cuts the power of some members, and starts them again.
func (c *resting) crash(positions ...int) {
	for _, pos := range positions {
		d := c.member(pos)
		after := d.disk.CrashClone(vfs.Crash{}, nil)
		c.stop(d)
		d.disk = after
	}
	for _, pos := range positions {
		c.start(c.member(pos))
	}
}

// converting returns a cluster whose stores have synced files of format 1, and have just begun to convert them.
func converting(t *testing.T) *resting {
	c := &resting{rng: rand.New(rand.NewPCG(testseed.Of(t), 53)), models: map[stripe.Stripe][][]byte{}}
	c.cluster = newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
	for i := range restingStripes {
		x := nth(i)
		if i%2 == 1 { // these come after the padding, so the conversion has not reached them at the cut
			x.Inode += 1000
		}
		c.models[x] = c.model()
		c.full(x, [][]byte{random(c.rng, unit-5000), random(c.rng, 3*rfs.BlockSize)}).send().commit().apply(c.models[x])
	}
	c.pad(500, 300)
	c.flush(0, 1, 2, 3)
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version8) })
	c.spread()
	for pos := range c.n() {
		if err := c.store(pos).Upgrade(); err != nil {
			t.Fatal(err)
		}
	}
	return c
}

// pad stores a file of empty stripes. With enough of them, a conversion takes several steps.
func (c *resting) pad(inode rfs.InodeID, stripes uint32) {
	v := chunkstore.Version{Tag: c.nextTag(), Kind: chunkstore.Full, State: chunkstore.Complete, W: rfs.ShardSet{0b1111}}
	var err error
	for pos := range c.n() {
		for i := range stripes {
			err = errors.Join(err, c.store(pos).Put(rfs.ShardKey{Inode: inode, Stripe: i, Shard: uint8(pos)}, v, nil, nil))
		}
	}
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *resting) flush(positions ...int) {
	for _, pos := range positions {
		if err := c.store(pos).Sync(c.ctx()); err != nil {
			c.t.Fatal(err)
		}
	}
}

// cutAll cuts the power of all members at one moment, at which they must be converting.
func (c *resting) cutAll() {
	var after []*vfs.Disk
	for pos := range c.n() {
		if !c.store(pos).Converting() {
			c.t.Fatalf("position %d has ended its conversion", pos)
		}
		after = append(after, c.member(pos).disk.CrashClone(vfs.Crash{}, nil))
	}
	for pos, disk := range after {
		c.stop(c.member(pos))
		c.member(pos).disk = disk
		c.down(c.member(pos))
	}
}

// A dead writer has reached only one member. Its write must not come back beyond the size that was recovered.
func TestASettledWriteStaysDropped(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		w, d, p := c.fresh(restingStripes), c.member(0), c.pool()
		expect := func(when string, want int) {
			if vs, err := d.s.targets[d.id].versions(c.common(w.x, 0).Key); err != nil || len(vs) != want {
				c.t.Errorf("%s the member has %d versions, want %d: %v", when, len(vs), want, err)
			}
		}
		w.prepare(0)
		c.flush(0)
		expect("at first", 1)
		file := []rfs.InodeRange{{First: w.x.Inode, End: w.x.Inode + 1}}
		r := wire.InodeRequest{
			Extent: wire.Extent{K: p.Scheme.K, M: p.Scheme.M, Unit: p.Unit, Cell: p.Cell},
			Inodes: wire.PackInodes(file, transport.MaxHeader-wire.InodeRequestSize)[0],
		}
		r.Target, r.Flags = d.id, wire.FlagSettle
		if rep := c.call(d.id, wire.OpExtents, wire.AppendInodeRequest(nil, &r), nil, nil); rep.Status != wire.StatusOK {
			c.t.Fatal(rep.Status)
		}
		expect("after EXTENTS", 0)

		// No server runs on this store, since its resync would drop the write again.
		o := c.storeOptions(d)
		o.FS = d.disk.CrashClone(vfs.Crash{}, nil)
		after, err := chunkstore.Open(o)
		if err != nil {
			c.t.Fatal(err)
		}
		vs, err := peer.Stored(after, c.common(w.x, 0).Key)
		if err := errors.Join(err, after.Close()); err != nil || len(vs) > 0 {
			c.t.Errorf("after a power cut the member has %d versions: %v", len(vs), err)
		}
	})
}
