package server

import (
	"bytes"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

// scrub asks a daemon's target how its scrub is.
func (c *cluster) scrub(d *daemon, flags uint8) wire.ScrubReply {
	c.t.Helper()
	rep := c.call(d.id, wire.OpScrub, wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: flags}), nil, nil)
	if rep.Status != wire.StatusOK {
		c.t.Fatal(rep.Status)
	}
	r, err := wire.DecodeScrubReply(rep.Header)
	if err != nil {
		c.t.Fatal(err)
	}
	return r
}

// scrubNow has a target read all that it stores, and returns what it found.
func (c *cluster) scrubNow(d *daemon) (r wire.ScrubReply) {
	c.t.Helper()
	begun := c.scrub(d, wire.FlagScrub).Pass.Begun
	c.until("the scrub has ended", func() bool {
		r = c.scrub(d, 0)
		return r.Last.Begun.Equal(begun)
	})
	return r
}

const diskData = "/target/segments/00000000.data"

// find returns where the bytes b are in the data file of a simulated disk.
func find(t *testing.T, d *vfs.Disk, b []byte) int64 {
	t.Helper()
	all, err := vfs.ReadFile(d, diskData)
	if err != nil {
		t.Fatal(err)
	}
	i := bytes.Index(all, b)
	if i < 0 {
		t.Fatal("the bytes are not on the disk")
	}
	return int64(i)
}

// A scrub finds each kind of damage on any member, and the member has its shards back afterwards.
func TestScrubRepairs(t *testing.T) { synctest.Test(t, testScrubRepairs) }

func testScrubRepairs(t *testing.T) {
	c := newClusterOn(t, func() *vfs.Disk { return vfs.NewDisk(0) }, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(21, 22))
	models := map[stripe.Stripe][][]byte{}
	var writes []*write
	for i := range uint32(4) {
		x := stripe.Stripe{Inode: 77, Stripe: i}
		models[x] = c.model()
		w := c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
		w.apply(models[x])
		writes = append(writes, w)
		c.partial(x, seg(0, 20000, 5000), random(rng, 5000)).send().commit().apply(models[x])
	}
	harms := []struct {
		name string
		do   func(d *vfs.Disk, f vfs.File, shard, other []byte) error
	}{
		{"flipped bit", func(d *vfs.Disk, _ vfs.File, shard, _ []byte) error {
			return d.FlipBit(diskData, find(t, d, shard)+30000, 3)
		}},
		{"block in the wrong place", func(d *vfs.Disk, f vfs.File, shard, other []byte) error {
			_, err := f.WriteAt(other[4096:8192], find(t, d, shard)+4096)
			return err
		}},
		{"segment cut short", func(d *vfs.Disk, f vfs.File, shard, _ []byte) error { return f.Truncate(find(t, d, shard) + 9000) }},
	}
	for pos := range c.n() {
		d := c.member(pos)
		if r := c.scrubNow(d); r.Last.Blocks == 0 || r.Last.Bad != 0 || len(r.Found) != 0 {
			t.Fatalf("position %d is healthy, and the scrub says %+v", pos, r)
		}
	}
	for pos := range c.n() {
		d := c.member(pos)
		for _, h := range harms {
			f, err := d.disk.Open(diskData, vfs.ReadWrite)
			if err == nil {
				err = h.do(d.disk, f, writes[1].shards[pos], writes[2].shards[pos])
			}
			if err != nil {
				t.Fatal(err)
			}
			r := c.scrubNow(d)
			if r.Last.Bad == 0 || r.Last.Repaired != r.Last.Bad {
				t.Fatalf("position %d, %s: %+v", pos, h.name, r)
			}
			if f := r.Found[len(r.Found)-1]; f.Key.Inode != 77 || int(f.Key.Shard) != pos || !f.Repaired {
				t.Fatalf("position %d, %s: found %+v", pos, h.name, f)
			}
			if r := c.scrubNow(d); r.Last.Bad != 0 {
				t.Fatalf("position %d, %s: still bad after the repair: %+v", pos, h.name, r)
			}
			for x, model := range models {
				c.check(x, model)
			}
		}
	}
}

// A target scrubs by itself, and after a restart it goes on where it was.
func TestScrubGoesOn(t *testing.T) { synctest.Test(t, testScrubGoesOn) }

func testScrubGoesOn(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(23, 24))
	for i := range uint32(4) {
		c.full(stripe.Stripe{Inode: 77, Stripe: i}, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
	}
	d := c.member(1)
	c.stop(d)
	st, err := chunkstore.Open(c.storeOptions(d))
	if err != nil {
		t.Fatal(err)
	}
	was := chunkstore.ScrubState{Pass: chunkstore.ScrubPass{Begun: time.Now(), Blocks: 1000}}
	was.Next = chunkstore.ScrubPlace{Pool: c.pool().ID, Slot: c.slot().ID, Key: rfs.ShardKey{Inode: 77, Stripe: 2, Shard: 1}, After: true}
	if err := st.SetScrubState(&was); err != nil {
		t.Fatal(err)
	}
	if err := st.Close(); err != nil {
		t.Fatal(err)
	}
	c.opts.ScrubEvery = 100 * time.Millisecond
	c.start(d)
	c.until("the pass has ended", func() bool {
		r := c.scrub(d, 0)
		if r.Last.Begun.Equal(was.Pass.Begun) && r.Last.Blocks != 1000+unit/rfs.BlockSize {
			t.Fatalf("it has not read the last stripe alone: %+v", r)
		}
		return r.Last.Ended.After(was.Pass.Begun)
	})
}

// A shard that a member has lost without a trace is back after a scrub of the slot's leader. Members that agree are left alone.
func TestScrubSettlesMembers(t *testing.T) { synctest.Test(t, testScrubSettlesMembers) }

func testScrubSettlesMembers(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(25, 26))
	models := map[stripe.Stripe][][]byte{}
	for i := range uint32(6) {
		x := stripe.Stripe{Inode: 77, Stripe: i}
		models[x] = c.model()
		c.full(x, [][]byte{random(rng, unit), random(rng, int(i%2)*unit)}).send().commit().apply(models[x])
		if i < 3 {
			c.partial(x, seg(0, 20000, 5000), random(rng, 5000)).send().commit().apply(models[x])
		}
	}
	leader := c.member(c.leader())
	settled := func() (n int64) {
		leader.s.measure(func(name string, v float64, _ ...string) {
			if name == "rfs_scrub_stripes_total" {
				n = int64(v)
			}
		})
		return n
	}
	for pos := range c.n() {
		d, key := c.member(pos), rfs.ShardKey{Inode: 77, Stripe: uint32(pos), Shard: uint8(pos)}
		store := d.s.targets[d.id].store
		had, err := store.Versions(key)
		if err == nil {
			err = store.DropShard(key)
		}
		if err != nil || len(had) == 0 {
			t.Fatalf("position %d: %v, %v", pos, had, err)
		}
		c.until("the shard is back", func() bool { // a scrub leaves young versions alone
			c.scrubNow(leader)
			vs, err := store.Versions(key)
			return err == nil && len(vs) == len(had)
		})
		if n := settled(); n != int64(pos+1) {
			t.Fatalf("%d stripes settled, %d were damaged", n, pos+1)
		}
	}
	for x, model := range models {
		c.check(x, model)
	}
}

// Shards with right checksums that do not fit the others are found and replaced, on any member.
func TestScrubChecksParity(t *testing.T) { synctest.Test(t, testScrubChecksParity) }

func testScrubChecksParity(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	c.meta.change(t, func(m *placement.Map) (*placement.Map, error) { return placement.RaiseVersion(m, placement.Version2) })
	c.spread()
	rng := rand.New(rand.NewPCG(27, 28))
	leader := c.member(c.leader())
	for pos := range c.n() {
		x, model := stripe.Stripe{Inode: 77, Stripe: uint32(pos)}, c.model()
		w := c.full(x, [][]byte{random(rng, unit), random(rng, unit/2)})
		w.apply(model)
		good := w.shards[pos]
		w.shards[pos] = append([]byte(nil), good...)
		w.shards[pos][9000] ^= 4 // before the client computes the checksums
		w.send().commit()
		r := c.scrubNow(leader)
		if len(r.Found) != pos+1 || int(r.Found[pos].Key.Shard) != pos || !r.Found[pos].Repaired || r.Last.Bad != 1 || r.Last.Repaired != 1 {
			t.Fatalf("position %d is odd: %+v", pos, r)
		}
		if got, _, _, st := c.readAt(x, pos, wire.FlagExact, 0, w.tag); st != wire.StatusOK || !bytes.Equal(got, good) {
			t.Fatalf("position %d: %v, and it differs at %d", pos, st, differ(got, good))
		}
		c.check(x, model)
	}
	if r := c.scrubNow(leader); r.Last.Bad != 0 {
		t.Fatalf("all stripes are whole: %+v", r)
	}
}

// A slot whose turn comes while a member is down is compared when that member is back.
func TestScrubComparesMembersLater(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		key := c.common(nth(0), 1).Key
		c.cut(0)
		c.scrubNow(c.member(c.leader()))
		c.back(0, 0)
		if err := c.store(1).DropShard(key); err != nil { // only now, because the resync would see this change
			c.t.Fatal(err)
		}
		c.rest()
		c.rest()
		if vs, err := c.store(1).Versions(key); err != nil || len(vs) != 1 {
			c.t.Errorf("the lost shard has the versions %v: %v", vs, err)
		}
	})
}
