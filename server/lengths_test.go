package server

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/parity"
	"rfs/internal/simnet"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// sendEmptied stores the write as the faulty repair of release 0.3 left it: without bytes at some positions.
func (w *write) sendEmptied(positions ...int) *write {
	bad := *w
	bad.shards = append([][]byte(nil), w.shards...)
	for _, pos := range positions {
		bad.shards[pos] = nil
	}
	bad.send().commit()
	return w
}

// rebuildAt takes a member's shard away, and has the leader rebuild it.
func (w *write) rebuildAt(pos int) {
	c, d := w.c, w.c.member(pos)
	c.t.Helper()
	if err := d.s.targets[d.id].store.DropShard(c.common(w.x, pos).Key); err != nil {
		c.t.Fatal(err)
	}
	if rep := c.resolve(w.x, c.nextTag()); rep.Status != wire.StatusOK {
		c.t.Fatal(rep.Status)
	}
}

// expectAt fails unless a member has exactly the shard that was written.
func (w *write) expectAt(pos int) {
	w.c.t.Helper()
	if got, _, _, st := w.c.readAt(w.x, pos, wire.FlagExact, 0, w.tag); st != wire.StatusOK || !bytes.Equal(got, w.shards[pos]) {
		w.c.t.Errorf("%v, position %d: %v, %d bytes that are not the %d written", w.x, pos, st, len(got), len(w.shards[pos]))
	}
}

// A rebuilt shard keeps its trailing zeros if the file goes on behind them, and gains none at the file's end.
func TestRebuiltShardsKeepZeros(t *testing.T) { synctest.Test(t, testRebuiltShardsKeepZeros) }

func testRebuiltShardsKeepZeros(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	ones := func(n, zeros int) []byte { return append(bytes.Repeat([]byte{1}, n-zeros), make([]byte, zeros)...) }
	put := func(inode rfs.InodeID, n uint32, data ...[]byte) *write {
		return c.full(stripe.Stripe{Inode: inode, Stripe: n}, data).send().commit()
	}
	all := []*write{
		put(1, 0, ones(unit, 10), ones(unit, 10)), put(1, 1, ones(unit, unit), ones(unit, unit)),
		put(1, 2, ones(unit, 10), ones(unit-5, 0)), put(2, 0, ones(cell+9, 20), ones(cell, cell)),
		put(3, 0, ones(cell, 0), ones(7, 0)), put(4, 0, ones(cell, 0), ones(cell, 3)),
	}
	c.partial(stripe.Stripe{Inode: 4}, seg(0, cell, 1), []byte{1}).send().commit()
	for _, w := range all {
		for pos := range c.n() {
			w.rebuildAt(pos)
			w.expectAt(pos)
		}
	}
}

// The scrub restores an emptied shard at any position. If it cannot tell which one that is, it keeps the parity.
func TestScrubRestoresEmptiedShards(t *testing.T) {
	for _, scheme := range []string{"ec:2+1", "ec:2+2", "replica:2"} {
		simnet.Run(t, scheme, func(t *testing.T) {
			c := newTestCluster(t, scheme, 4)
			rng, leader := rand.New(rand.NewPCG(37, 38)), c.member(c.leader())
			write := func() *write {
				return c.full(stripe.Stripe{Inode: rfs.InodeID(1 + c.tags)}, [][]byte{random(rng, cell+9), random(rng, cell)}[:c.scheme.K])
			}
			for _, v := range []placement.Version{placement.Version7, placement.Version8} {
				c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, v) })
				c.spread()
				for pos := range c.n() {
					w := write().sendEmptied(pos)
					if r := c.scrubNow(leader).Last; r.Bad != 1 || r.Repaired != 1 {
						t.Errorf("version %d, position %d: %+v", v, pos, r)
					}
					for pos := range c.n() {
						w.expectAt(pos)
					}
				}
			}
			if scheme == "ec:2+1" {
				w := write().sendEmptied(0, 1)
				c.scrubNow(leader)
				time.Sleep(3 * time.Minute) // the repair is tried again
				c.stop(leader)
				c.down(leader)
				c.start(leader) // and again, while the target does not lead
				c.synced()
				if r := c.scrub(leader, 0).Last; r.Bad != 1 || r.Repaired != 0 {
					t.Errorf("two shards are lost: %+v", r)
				}
				w.expectAt(2)
			}
		})
	}
}

// A rebuild does not take an emptied shard for zeros, also beside one that is rightly empty.
func TestRebuildAvoidsEmptiedShards(t *testing.T) { synctest.Test(t, testRebuildAvoidsEmptiedShards) }

func testRebuildAvoidsEmptiedShards(t *testing.T) {
	c := newTestCluster(t, "ec:3+2", 5)
	for emptied := range c.n() {
		for lost := range c.n() {
			w := c.full(stripe.Stripe{Inode: rfs.InodeID(1 + c.tags)}, [][]byte{bytes.Repeat([]byte{7}, cell), {1, 2, 3}, nil})
			w.w.Add(2)
			w.sendEmptied(emptied).rebuildAt(lost)
			w.expectAt(lost)
		}
	}
}

// A fold has an emptied shard restored first. It would otherwise replace the parity, which has the last trace of the bytes.
func TestFoldRestoresEmptiedShards(t *testing.T) {
	for _, scheme := range []string{"ec:2+1", "ec:2+2", "replica:2"} {
		simnet.Run(t, scheme, func(t *testing.T) {
			c := newTestCluster(t, scheme, 4)
			c.letMembersAskForFolds()
			for pos := range c.n() {
				x, model := c.overlaidEmptied(pos)
				_ = c.foldOn(c.member(c.leader()), x) // it only restores the shard
				if err := c.foldOn(c.member(c.leader()), x); err != nil {
					t.Errorf("position %d: %v", pos, err)
				}
				c.check(x, model)
			}
		})
	}
}

// overlaidEmptied writes a new stripe with emptied shards, and an overlay.
func (c *cluster) overlaidEmptied(positions ...int) (stripe.Stripe, [][]byte) {
	rng, x, model := rand.New(rand.NewPCG(39, 40)), stripe.Stripe{Inode: rfs.InodeID(1 + c.tags)}, c.model()
	c.full(x, [][]byte{random(rng, cell+9), random(rng, cell)}[:c.scheme.K]).sendEmptied(positions...).apply(model)
	c.partial(x, seg(0, 5, 1), []byte{1}).send().commit().apply(model)
	return x, model
}

// While a member is down, a stripe with an emptied shard is not folded. It is whole after the member's return.
func TestFoldOfEmptiedShardsWaitsForAllMembers(t *testing.T) {
	for _, scheme := range []string{"ec:2+1", "ec:2+2"} {
		simnet.Run(t, scheme, func(t *testing.T) {
			c := newTestCluster(t, scheme, 4)
			c.letMembersAskForFolds()
			for i := range c.n() * c.n() {
				emptied, away := i/c.n(), c.member(i%c.n())
				x, model := c.overlaidEmptied(emptied)
				c.stop(away)
				c.down(away)
				if away != c.member(emptied) {
					_ = c.foldOn(c.member(c.leader()), x)
				}
				c.start(away)
				c.synced()
				_ = c.foldOn(c.member(c.leader()), x)
				c.check(x, model)
			}
		})
	}
}

// A shard that is rightly empty keeps no stripe from being folded while a member is down. If no parity is left to check
// it, the fold waits for many more overlays than usual.
func TestFoldOfEmptyShardsWithoutAMember(t *testing.T) {
	for scheme, overlays := range map[string]int{"ec:2+2": 1, "ec:2+1": 80} {
		simnet.Run(t, scheme, func(t *testing.T) {
			c := newTestCluster(t, scheme, 4, func(o *Options) { o.Fold.Overlays = 1 << 20 })
			w, model, away := c.full(one, [][]byte{{1, 2, 3}, nil}), c.model(), c.member(c.n()-1)
			w.w.Add(1)
			w.send().commit().apply(model)
			c.stop(away)
			c.down(away)
			zeros := make([]wire.Segment, 400)
			for i := range zeros {
				zeros[i] = wire.Segment{Zero: true, Off: uint32(2 * i), Len: 1}
			}
			for range overlays {
				c.partial(one, zeros).send().commit().apply(model)
			}
			if err := c.foldOn(c.member(c.leader()), one); err != nil {
				t.Error(err)
			}
			c.check(one, model)
		})
	}
}

// A stripe that has lost more shards than it has parity keeps what is left.
func TestFoldKeepsTheParityOfALostStripe(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+1", 3)
		x, _ := c.overlaidEmptied(0, 1)
		if err := c.foldOn(c.member(c.leader()), x); !errors.Is(err, parity.ErrUndecided) {
			t.Error(err)
		}
	})
}

func TestRepackRestoresEmptiedShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestCluster(t, "ec:2+2", 4)
		c.letMembersAskForFolds()
		next, model := stripe.Stripe{Inode: one.Inode + 1, Stripe: one.Stripe}, c.model()
		c.full(one, [][]byte{bytes.Repeat([]byte{7}, cell), {1, 2, 3}}).sendEmptied(0).apply(model)
		r := wire.Repack{Common: c.common(one, c.leader()), Next: next.Inode, Parts: []wire.PackPart{{Len: cell + 3}}}
		c.until("the pack is copied", func() bool {
			return c.call(r.Target, wire.OpRepack, wire.AppendRepack(nil, &r), nil, nil).Status == wire.StatusOK
		})
		c.check(next, model)
	})
}

// After a power cut no member is Whole, so all of them together must tell whether the file has another stripe.
func TestARebuildAfterAPowerCutAddsNoZeros(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		data := [][]byte{bytes.Repeat([]byte{1}, unit), bytes.Repeat([]byte{2}, unit-5)}
		w := c.full(nth(restingStripes), data).send().commit()
		c.flush(0, 2, 3)
		for pos := range c.n() {
			c.cut(pos)
		}
		c.startAll()
		w.expectAt(1)
	})
}

// Clients up to release 0.4 pad the shard that they repair.
func TestAClientsRepairAddsNoZeros(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
		first, last := bytes.Repeat([]byte{1}, cell), bytes.Repeat([]byte{2}, cell-5)
		w := c.full(one, [][]byte{first, last}).send().commit()
		spoil(t, c.member(1), last)

		padded := c.buf(slices.Concat(last, make([]byte, 5)))
		defer padded.Release()
		p := wire.Prepare{Common: c.common(one, 1), Tag: w.tag, W: w.w, Length: cell}
		p.Flags = wire.FlagRepair | wire.FlagComplete
		hdr := wire.AppendPrepare(nil, &p, nil, peer.BlockCRCs(p.Key, padded.Bytes()))
		if rep := c.call(p.Target, wire.OpPrepare, hdr, padded, nil); rep.Status != wire.StatusOK {
			t.Fatal(rep.Status)
		}
		time.Sleep(time.Second) // the target repairs in the background
		w.expectAt(1)
	})
}

// Two shards are wrong in different windows of the comparison. Neither may be rebuilt from the other.
func TestARepairReadsNoSecondMisfit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const long = 512 << 10 // two windows
		c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
		c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
			next := *m
			next.Epoch, next.Pools = m.Epoch+1, slices.Clone(m.Pools)
			next.Pools[0].Unit = long
			return &next, nil
		})
		c.spread()
		want := bytes.Repeat([]byte{1}, long)
		w := c.full(one, [][]byte{bytes.Clone(want), bytes.Clone(want)})
		w.shards[0][0]++
		w.shards[1][long-1]++
		w.send().commit()

		job := c.job(c.member(c.leader()), one)
		if odd, err := job.CheckParity(c.ctx(), w.tag, true); err != nil || !slices.Equal(odd, []uint8{0, 1}) {
			t.Errorf("the misfits are %v: %v", odd, err)
		}
		for pos := range 2 {
			d, got := c.member(pos), make([]byte, long)
			_, err := d.s.targets[d.id].store.Read(c.common(one, pos).Key, chunkstore.ReadAt{N: long}, got)
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("position %d differs at %d: %v", pos, differ(got, want), err)
			}
		}
	})
}
