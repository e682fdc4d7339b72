package server

import (
	"errors"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/vfs"
	"rfs/transport/wire"
)

// spoil makes a sector of a member's disk unreadable in the middle of the bytes b.
func spoil(t *testing.T, d *daemon, b []byte) {
	t.Helper()
	if err := d.disk.Spoil(diskData, find(t, d.disk, b)+int64(len(b)/2), syscall.ENODATA); err != nil {
		t.Fatal(err)
	}
}

func TestTheScrubRepairsBadSectors(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
		rng, model := rand.New(rand.NewPCG(1, 2)), c.model()
		w := c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
		w.apply(model)
		for pos := range c.n() {
			spoil(t, c.member(pos), w.shards[pos])
			if r := c.scrubNow(c.member(pos)); r.Last.Bad != 1 || r.Last.Repaired != 1 {
				t.Errorf("position %d: %+v", pos, r)
			}
		}
		c.check(one, model)
	})
}

func TestReadsRepairABadSector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
		rng, model, d := rand.New(rand.NewPCG(1, 2)), c.model(), c.member(0)
		w := c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
		w.apply(model)
		spoil(t, d, w.shards[0])
		r := wire.Read{Common: c.common(one, 0), Off: unit / 2, N: rfs.BlockSize}
		if got, _ := c.readRanges(slices.Repeat([]wire.Read{r}, 20)); !slices.Contains(got, wire.StatusCorrupt) || d.s.Err() != nil {
			t.Fatalf("%v, and the target's failure is %v", got, d.s.Err())
		}
		c.until("the shard is repaired", func() bool { return d.s.targets[d.id].store.Verify(r.Key, w.tag, chunkstore.Full) == nil })
		c.check(one, model)
	})
}

// A fold gets past a bad sector in the base or in an overlay of any member, although nobody reads the stripe.
func TestFoldsRepairBadSectors(t *testing.T) {
	for i := range 8 {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4, func(o *Options) { o.Fold.Idle = time.Second })
			rng, model, pos := rand.New(rand.NewPCG(1, 2)), c.model(), i/2
			w, over := c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit(), random(rng, 5000)
			w.apply(model)
			c.partial(one, seg(uint8(pos%2), 0, 5000), over).send().commit().apply(model)
			spoil(t, c.member(pos), [][]byte{w.shards[pos], over}[i%2])
			c.until("the stripe is folded", func() bool { return c.member(c.leader()).s.Stats().Folds > 0 })
			c.check(one, model)
		})
	}
}

// A repair that reaches too few members leaves the shard bad. It must not take their silence, or one empty data shard,
// for a stripe of zeros.
func TestRepairWithoutSources(t *testing.T) {
	for _, x := range []struct {
		bad    int
		silent []int
	}{{0, []int{1, 2, 3}}, {0, []int{2, 3}}, {3, []int{0, 1, 2}}, {3, []int{0, 2}}} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
			model, d := c.model(), c.member(x.bad)
			w := c.full(one, [][]byte{random(rand.New(rand.NewPCG(1, 2)), unit), {}}).send().commit()
			w.apply(model)
			spoil(t, d, w.shards[x.bad])
			for _, pos := range x.silent {
				c.stop(c.member(pos))
			}
			at, own := c.common(one, x.bad), d.s.targets[d.id]
			c.readRanges([]wire.Read{{Common: at, Off: unit / 2, N: rfs.BlockSize}})
			time.Sleep(5 * time.Minute) // the repair that the READ has started ends
			if err := own.store.Verify(at.Key, w.tag, chunkstore.Full); !errors.Is(err, rfs.ErrCorrupt) {
				t.Errorf("%+v: the shard's check returns %v", x, err)
			}
		})
	}
}

// The repair of a bad shard reads the others. If these are bad too, the repairs must not start each other for ever.
func TestRepairsOfALostStripeEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newMeteredCluster(t, "replica:2", 2, 10*time.Millisecond)
		w := c.full(one, [][]byte{random(rand.New(rand.NewPCG(1, 2)), unit)}).send().commit()
		for pos := range c.n() {
			spoil(t, c.member(pos), w.shards[pos])
		}
		c.readAt(one, 0, 0, 0, rfs.Tag{})
		time.Sleep(3 * time.Second)
		c.member(0).bytesRead()
		time.Sleep(3 * time.Second)
		if n := c.member(0).bytesRead(); n > 0 {
			t.Errorf("the target still reads: %d bytes", n)
		}
	})
}
