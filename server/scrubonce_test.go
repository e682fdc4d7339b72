package server

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// scrubAll asks all targets for a pass, and returns the sum of what they found.
func (c *cluster) scrubAll() (bad, repaired int64) {
	c.t.Helper()
	for _, d := range c.daemons {
		c.scrub(d, wire.FlagScrub)
	}
	for _, d := range c.daemons {
		c.until("the scrub has ended", func() bool { return !c.scrub(d, 0).Asked })
		last := c.scrub(d, 0).Last
		bad, repaired = bad+last.Bad, repaired+last.Repaired
	}
	return bad, repaired
}

// fillSlots gives the pool six slots with different leaders, and writes stripes with overlays. The first slot takes
// several steps of a scrub. It returns the bytes on each daemon.
func (c *cluster) fillSlots() map[*daemon]int64 {
	c.meta.change(c.t, func(m *placement.Map) (*placement.Map, error) {
		bare := *m
		bare.Pools = nil
		return placement.AddPool(&bare, "p", c.scheme, unit, cell, 6)
	})
	c.spread()
	rng, stored := rand.New(rand.NewPCG(33, 34)), map[*daemon]int64{}
	for i := range 30 {
		c.slotIn = rfs.SlotID(max(i-18, 0) / 2)
		x := stripe.Stripe{Inode: 77, Stripe: uint32(i)}
		base := c.full(x, [][]byte{random(rng, unit), random(rng, i%2*unit)}).send().commit()
		for _, w := range []*write{base, c.partial(x, seg(1, 8192, 4096), random(rng, 4096)).send().commit()} {
			for _, pos := range w.live() {
				_, payload := w.at(pos)
				stored[c.member(pos)] += int64(len(payload))
			}
		}
	}
	for _, d := range c.daemons {
		d.bytesRead()
	}
	return stored
}

// bytesRead returns the bytes that were read from a meteredDisk since the last call.
func (d *daemon) bytesRead() int64 { return d.over.(*meteredDisk).read.Swap(0) }

// A pass reads each byte once, whether all targets are asked or only one.
func TestAskedScrubReadsOnce(t *testing.T) { synctest.Test(t, testAskedScrubReadsOnce) }

func testAskedScrubReadsOnce(t *testing.T) {
	c := newMeteredCluster(t, "ec:2+2", 5, time.Millisecond)
	stored := c.fillSlots()
	check := func(d *daemon) {
		t.Helper()
		last := c.scrub(d, 0).Last
		if n := d.bytesRead(); n != stored[d] || last.Blocks*rfs.BlockSize != n || last.Bad != 0 {
			t.Errorf("%s stores %d bytes, and has read %d: %+v", d.node.Name, stored[d], n, last)
		}
	}
	c.scrubAll()
	for _, d := range c.daemons {
		check(d)
	}
	for _, d := range c.daemons {
		d.bytesRead()
		c.scrubNow(d)
		check(d)
	}
	// A leader that was asked and then ends leaves its slots to the members.
	c.slotIn = 0
	leader, d := c.member(c.leader()), c.member(0)
	c.scrub(leader, wire.FlagScrub)
	c.stop(leader)
	c.scrubNow(d)
	if last := c.scrub(d, 0).Last; last.Blocks*rfs.BlockSize != stored[d] {
		t.Errorf("without its leader, a member of %d bytes checks %+v", stored[d], last)
	}
}

// Regular passes read each byte once and end in time, although they begin at different times and targets restart.
func TestRegularScrubReadsOnce(t *testing.T) { synctest.Test(t, testRegularScrubReadsOnce) }

func testRegularScrubReadsOnce(t *testing.T) {
	const every, passes = 200 * time.Second, 4
	c := newMeteredCluster(t, "ec:2+2", 5, 0, func(o *Options) { o.ScrubEvery = every })
	stored := c.fillSlots()
	for _, d := range c.daemons {
		time.Sleep(every / 7)
		c.scrubNow(d)
	}
	time.Sleep(every)
	for _, d := range c.daemons {
		d.bytesRead()
	}
	for i := range passes {
		c.stop(c.daemons[i])
		c.start(c.daemons[i])
		time.Sleep(every / 10 * 9)
		for _, d := range c.daemons {
			if r := c.scrub(d, 0); r.Late || r.Last.Blocks*rfs.BlockSize != stored[d] {
				t.Errorf("%s stores %d bytes: %+v", d.node.Name, stored[d], r)
			}
		}
	}
	var read, want int64
	for _, d := range c.daemons {
		read, want = read+d.bytesRead(), want+passes*stored[d]
	}
	if read > want*11/10 { // a restart can delay a step past the end of a member's pass, and the member then reads it, too
		t.Errorf("the passes have read %d bytes for %d", read, want)
	}
}

// Members that scrub together find bad blocks in bases and overlays, and wrong parity below overlays.
func TestScrubTogetherRepairs(t *testing.T) { synctest.Test(t, testScrubTogetherRepairs) }

func testScrubTogetherRepairs(t *testing.T) {
	c := newMeteredCluster(t, "ec:2+2", 4, 0)
	rng := rand.New(rand.NewPCG(35, 36))
	for pos := range c.n() {
		d, models := c.member(pos), map[stripe.Stripe][][]byte{}
		flip := func(b []byte) {
			if err := d.disk.FlipBit(diskData, find(t, d.disk, b)+100, 3); err != nil {
				t.Fatal(err)
			}
		}
		for i, harm := range []string{"base", "parity", "overlay", "overlay without a base"} {
			x, model := stripe.Stripe{Inode: rfs.InodeID(70 + pos), Stripe: uint32(i)}, c.model()
			models[x] = model
			w := c.full(x, [][]byte{random(rng, cell), random(rng, 9000)})
			if harm != "overlay without a base" {
				if w.apply(model); harm == "parity" {
					w.shards[pos] = bytes.Clone(w.shards[pos])
					w.shards[pos][8000] ^= 4
				}
				w.send().commit()
			}
			over := random(rng, 3000)
			c.partial(x, seg(uint8(pos%2), 100, 3000), over).send().commit().apply(model)
			c.partial(x, seg(0, 2000, 500), random(rng, 500)).send().commit().apply(model)
			if harm == "base" {
				flip(w.shards[pos])
			} else if harm != "parity" {
				flip(over)
			}
		}
		for _, want := range []int64{4, 0} {
			if bad, repaired := c.scrubAll(); bad != want || repaired != want {
				t.Fatalf("position %d: %d bad and %d repaired, want %d", pos, bad, repaired, want)
			}
		}
		for x, model := range models {
			c.check(x, model)
		}
	}
}

// An admin's requests reach the targets at different times. A bad shard counts once, in the pass that the admin sees.
func TestScrubCountsAShardOnce(t *testing.T) {
	for late := -time.Second; late <= time.Second; late += 25 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			c := newMeteredCluster(t, "ec:2+2", 4, 30*time.Millisecond)
			rng := rand.New(rand.NewPCG(37, 38))
			w := c.full(stripe.Stripe{Inode: 70}, [][]byte{random(rng, cell), random(rng, cell)}).send().commit()
			member, leader := c.member(0), c.member(c.leader())
			if err := member.disk.FlipBit(diskData, find(t, member.disk, w.shards[0])+100, 3); err != nil {
				t.Fatal(err)
			}
			first, second := leader, member
			if late < 0 {
				first, second = member, leader
			}
			c.scrub(first, wire.FlagScrub)
			time.Sleep(late.Abs())
			c.scrub(second, wire.FlagScrub)
			c.until("the scrubs have ended", func() bool { return !c.scrub(member, 0).Asked && !c.scrub(leader, 0).Asked })
			if r := c.scrub(member, 0); r.Last.Bad != 1 || r.Last.Repaired != 1 || r.Pass.Bad != 0 {
				t.Errorf("the member is asked %v after its leader: %+v", late, r)
			}
		})
	}
}
