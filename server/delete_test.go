package server

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/server/stripe"
	"rfs/transport"
	"rfs/transport/wire"
)

// inodes asks a target for or about all inodes of the ranges, and returns the reply.
func (c *cluster) inodes(id rfs.TargetID, op wire.Op, ranges ...rfs.InodeRange) wire.InodeReply {
	c.t.Helper()
	p := c.pool()
	r := wire.InodeRequest{
		Extent: wire.Extent{Common: wire.Common{Target: id, Pool: p.ID}, K: p.Scheme.K, M: p.Scheme.M, Unit: p.Unit, Cell: p.Cell},
		Inodes: wire.PackInodes(rfs.JoinInodes(ranges), transport.MaxHeader-wire.InodeRequestSize)[0],
	}
	rep := c.call(id, op, wire.AppendInodeRequest(nil, &r), nil, nil)
	if rep.Status != wire.StatusOK {
		c.t.Fatalf("%v: %v", op, rep.Status)
	}
	h, err := wire.DecodeInodeReply(rep.Header)
	if err != nil || h.Next != 0 {
		c.t.Fatalf("%v: %+v, %v", op, h, err)
	}
	return h
}

func TestManyInodesInOneRequest(t *testing.T) { synctest.Test(t, testManyInodesInOneRequest) }

func testManyInodesInOneRequest(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(51, 52))
	files := []rfs.InodeID{10, 11, 15, 1 << 40}
	for i, ino := range files {
		c.full(stripe.Stripe{Inode: ino}, [][]byte{random(rng, 1000+i), nil}).send().commit()
	}
	all := []rfs.InodeRange{{First: 1, End: 12}, {First: 14, End: 15}, {First: 1 << 40, End: 1<<40 + 100}} // without 15
	id := c.member(0).id
	got := c.inodes(id, wire.OpExtents, all...)
	if len(got.Ends) != 3 || got.Ends[0] != (wire.InodeEnd{Inode: 10, End: 1000}) || got.Ends[2] != (wire.InodeEnd{Inode: 1 << 40, End: 1003}) {
		t.Errorf("ends %+v", got.Ends)
	}
	if got = c.inodes(id, wire.OpPurge, all...); got.Count != 3 {
		t.Errorf("%d inodes deleted, want 3", got.Count)
	}
	if got = c.inodes(id, wire.OpExtents, rfs.InodeRange{First: 1, End: 1 << 41}); len(got.Ends) != 1 || got.Ends[0].Inode != 15 {
		t.Errorf("left: %+v", got.Ends)
	}
	x := c.member(0).s.targets[id]
	for ino, want := range map[rfs.InodeID]bool{9: true, 10: true, 12: false, 14: true, 15: false, 1<<40 + 99: true} { // also those that it never had
		if x.wasDeleted(ino) != want {
			t.Errorf("inode %v: deleted %v, want %v", ino, !want, want)
		}
	}
}

// A target passes a PURGE on to others. One that is not there does not keep the rest from finishing.
func TestATargetPassesAPurgeOn(t *testing.T) { synctest.Test(t, testATargetPassesAPurgeOn) }

func testATargetPassesAPurgeOn(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	c.full(stripe.Stripe{Inode: 10}, [][]byte{random(rand.New(rand.NewPCG(53, 54)), 1000), nil}).send().commit()
	r := wire.Relay{
		Common:  wire.Common{Target: c.member(0).id, Flags: wire.FlagDurable},
		Targets: []rfs.TargetID{c.member(3).id, rfs.NewUUID(), c.member(0).id, c.member(1).id},
		Inodes:  wire.PackInodes([]rfs.InodeRange{{First: 9, End: 12}}, 100)[0],
	}
	rep := c.call(r.Target, wire.OpRelay, wire.AppendRelay(nil, &r), nil, nil)
	found, err := wire.DecodeRelayReply(rep.Header, 4)
	if want := []uint32{1, wire.NotRelayed, 1, 0}; rep.Status != wire.StatusOK || err != nil || !slices.Equal(found, want) {
		t.Errorf("%v, %v, %v: want %v", rep.Status, found, err, want)
	}
	for i, want := range []int{0, 0, 1, 0} {
		if got := c.inodes(c.member(i).id, wire.OpExtents, rfs.InodeRange{First: 1, End: 100}); len(got.Ends) != want {
			t.Errorf("member %d has %+v", i, got.Ends)
		}
	}
}

// A target that has to delete something itself gives a RELAY up when it is cancelled, as at the end of the daemon.
func TestARelayEndsWithItsContext(t *testing.T) { synctest.Test(t, testARelayEndsWithItsContext) }

func testARelayEndsWithItsContext(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	c.full(stripe.Stripe{Inode: 10}, [][]byte{random(rand.New(rand.NewPCG(53, 54)), 1000), nil}).send().commit()
	s, id := c.member(0).s, c.member(0).id
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	r := wire.Relay{Inodes: wire.PackInodes([]rfs.InodeRange{{First: 9, End: 12}}, 100)[0]}
	if got := s.purgeOn(ctx, s.Map(), id, &r); got != wire.NotRelayed {
		t.Errorf("deleted shards of %d inodes", got)
	}
}

// A target remembers the last deletions, of neighbours very many, and its memory is bounded.
func TestDeletionsAreRemembered(t *testing.T) {
	var d deletions
	d.add(rfs.InodeRange{First: 1, End: 1 << 62}) // returns at once, and forgets the first ones
	d.add(rfs.InodeRange{First: 1000, End: 1000 + 64*maxDeletions/2})
	if d.has(999) || !d.has(1000) || !d.has(1000+64*maxDeletions/2-1) || !d.has(1<<62-1) {
		t.Error("neighbours are not remembered")
	}
	for i := range rfs.InodeID(10 * maxDeletions) {
		d.add(rfs.InodeRange{First: i * 1000, End: i*1000 + 1})
	}
	if n := rfs.InodeID(9 * maxDeletions); !d.has(n*1000) || d.has(n*1000+1) || d.has(1000*maxDeletions) {
		t.Error("the last ones are not remembered")
	}
	if len(d.recent)+len(d.older) > 2*maxDeletions {
		t.Errorf("%d and %d keys", len(d.recent), len(d.older))
	}
}

// A client's write or truncation that arrives after its file's deletion leaves nothing behind.
func TestWriteAfterDelete(t *testing.T) { synctest.Test(t, testWriteAfterDelete) }

func testWriteAfterDelete(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	file := rfs.InodeRange{First: one.Inode, End: one.Inode + 1}
	w := c.full(one, [][]byte{{1}, {2}})
	for pos := range c.n() {
		id := c.member(pos).id
		c.inodes(id, wire.OpPurge, file)
		if rep := w.prepare(pos); rep.Status != wire.StatusStale {
			t.Errorf("PREPARE at position %d: %v", pos, rep.Status)
		}
		c.trim(stripe.Stripe{Inode: one.Inode, Stripe: one.Stripe + 1}, pos, c.nextTag())
		if c.inodes(id, wire.OpExtents, file).Count != 0 {
			t.Errorf("position %d has something of the deleted file", pos)
		}
	}
}

// Metadata that is recovered from a backup has files that were deleted since. They can be written and folded again.
func TestWriteAfterRecoveredMetadata(t *testing.T) { synctest.Test(t, testWriteAfterRecoveredMetadata) }

func testWriteAfterRecoveredMetadata(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Meta.(*meta).lease = time.Minute })
	for _, d := range c.daemons {
		c.inodes(d.id, wire.OpPurge, rfs.InodeRange{First: one.Inode, End: one.Inode + 1})
	}
	backup := c.meta.get()
	for i := range 20 { // the targets see maps that the backup lacks
		c.meta.change(t, func(m *placement.Map) (*placement.Map, error) {
			return placement.SetTargetWeight(m, c.daemons[0].id, float64(i+2))
		})
	}
	c.spread()
	c.meta.change(t, func(*placement.Map) (*placement.Map, error) { return placement.Recovered(backup), nil })
	c.synced()
	model := c.model()
	c.partial(one, seg(0, 0, 1), []byte{1}).sendEventually().commit().apply(model)
	if err := c.foldOn(c.member(c.leader()), one); err != nil {
		t.Error(err)
	}
	c.check(one, model)
}
