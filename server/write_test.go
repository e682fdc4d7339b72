package server

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/server/internal/leader"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

func seg(shard uint8, off, n uint32) []wire.Segment {
	return []wire.Segment{{Shard: shard, Off: off, Len: n}}
}

// Readers get the bytes of a write, whole and in parts, directly and rebuilt, committed or not.
func TestWriteAndRead(t *testing.T) { synctest.Test(t, testWriteAndRead) }

func testWriteAndRead(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(1, 2))
	model := c.model()
	c.check(one, model) // never written: zeros

	w := c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send()
	w.apply(model)
	c.check(one, model) // the reader has the leader complete it
	w.commit()
	c.check(one, model)

	for range 5 {
		off, n := uint32(rng.IntN(unit-9000)), uint32(1+rng.IntN(9000))
		w := c.partial(one, seg(uint8(rng.IntN(2)), off, n), random(rng, int(n))).send()
		w.apply(model)
		if rng.IntN(2) == 0 {
			w.commit()
		}
		c.check(one, model)
	}
	both := c.partial(one, []wire.Segment{{Shard: 0, Off: 100, Len: 5000}, {Shard: 1, Zero: true, Off: 4000, Len: 20000}}, random(rng, 5000)).send()
	both.apply(model)
	c.check(one, model)

	short := c.full(one, [][]byte{random(rng, 10000), nil}) // as a client may that knows the rest was never written
	short.x.Stripe = 9
	model = c.model()
	short.send().apply(model)
	c.check(short.x, model)
}

// A writer whose tag is refused takes one above the versions held. It sends no payload again to targets that have it.
func TestConflictAndRetag(t *testing.T) { synctest.Test(t, testConflictAndRetag) }

func testConflictAndRetag(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(3, 4))
	model := c.model()
	slow := c.partial(one, seg(0, 0, 5000), random(rng, 5000))
	if rep := slow.prepare(0); rep.Status != wire.StatusOK {
		t.Fatal(rep.Status)
	}
	fast := c.partial(one, seg(0, 3000, 5000), random(rng, 5000)).send()
	fast.apply(model)
	var highest rfs.Tag
	for _, pos := range []int{2, 3} {
		rep := slow.prepare(pos)
		if rep.Status != wire.StatusStaleTag {
			t.Fatalf("prepare below what is held: %v", rep.Status)
		}
		tag, err := wire.DecodeTagReply(rep.Header)
		if err != nil || tag != fast.tag {
			t.Fatalf("highest tag %v, %v; want %v", tag, err, fast.tag)
		}
		highest = tag
	}
	old := slow.tag
	slow.tag = rfs.Tag{HLC: highest.HLC + 1, Session: c.session, Seq: 1 << 20}
	retag := func(pos int, old rfs.Tag) wire.Status {
		r := wire.Retag{Common: c.common(one, pos), Old: old, New: slow.tag}
		r.Flags = wire.FlagRetagPartial
		return c.call(r.Target, wire.OpRetag, wire.AppendRetag(nil, &r), nil, nil).Status
	}
	if st := retag(0, old); st != wire.StatusOK {
		t.Fatal(st)
	}
	if st := retag(0, old); st != wire.StatusOK { // again: it has it already
		t.Fatal(st)
	}
	for _, pos := range []int{2, 3} {
		if st := retag(pos, old); st != wire.StatusGone {
			t.Fatalf("retag of what is not held: %v", st)
		}
		if rep := slow.prepare(pos); rep.Status != wire.StatusOK {
			t.Fatal(rep.Status)
		}
	}
	slow.apply(model)
	c.check(one, model)
}

// The writer dies after any of its PREPAREs, in any order of members. Its write is there whole or not
// at all, for all readers and for good. A PREPARE that arrives late is refused, or the write is there.
func TestWriterDies(t *testing.T) { synctest.Test(t, testWriterDies) }

func testWriterDies(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(5, 6))
	for n, kind := range []string{"full", "partial", "partial of two"} {
		for j := range 5 {
			for _, order := range [][]int{{0, 1, 2, 3}, {3, 2, 1, 0}, {2, 0, 3, 1}} {
				x := stripe.Stripe{Inode: rfs.InodeID(200 + n), Stripe: uint32(j*10 + order[0])}
				before, after := c.model(), c.model()
				w := c.full(x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
				w.apply(before)
				w.apply(after)
				switch kind {
				case "full":
					w = c.full(x, [][]byte{random(rng, unit), random(rng, 100)})
				case "partial":
					w = c.partial(x, seg(1, 777, 9999), random(rng, 9999))
				default:
					w = c.partial(x, []wire.Segment{{Shard: 0, Off: 5, Len: 50}, {Shard: 1, Zero: true, Off: 0, Len: unit}}, random(rng, 50))
				}
				w.apply(after)
				var rest []int
				took := 0
				for i, pos := range order {
					switch {
					case !w.w.Has(uint8(pos)):
					case i < j:
						took++
						if rep := w.prepare(pos); rep.Status != wire.StatusOK {
							t.Fatal(rep.Status)
						}
					default:
						rest = append(rest, pos)
					}
				}
				if rep := c.resolve(x, w.tag); rep.Status != wire.StatusOK {
					t.Fatalf("%s, %d of %v: %v", kind, j, order, rep.Status)
				}
				want := before
				if bytes.Equal(c.read(x, 0), after[0]) && bytes.Equal(c.read(x, 1), after[1]) {
					want = after
				}
				if len(rest) == 0 && want[0] != nil && &want[0] == &before[0] {
					t.Fatalf("%s, %v: a write that returned is lost", kind, order)
				}
				c.check(x, want)
				for _, pos := range rest {
					if rep := w.prepare(pos); (rep.Status == wire.StatusOK) != (&want[0] == &after[0]) {
						t.Fatalf("%s, %d of %v: late PREPARE at %d: %v", kind, j, order, pos, rep.Status)
					}
				}
				c.check(x, want)
			}
		}
	}
}

// While a session has the turn, the leader refuses all others.
func TestOrder(t *testing.T) { synctest.Test(t, testOrder) }

func testOrder(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	other := c.partial(one, seg(0, 0, 10), make([]byte, 10)).send()
	order := func() (wire.OrderReply, wire.Status) {
		r := wire.TagRequest{Common: c.common(one, c.leader()), Tag: c.nextTag()}
		rep := c.call(r.Target, wire.OpOrder, wire.AppendTagRequest(nil, &r), nil, nil)
		if rep.Status != wire.StatusOK {
			return wire.OrderReply{}, rep.Status
		}
		o, err := wire.DecodeOrderReply(rep.Header)
		if err != nil {
			t.Fatal(err)
		}
		return o, rep.Status
	}
	c.session = 8
	o, st := order()
	if st != wire.StatusOK || o.Highest.Less(other.tag) {
		t.Fatalf("%v, highest %v", st, o.Highest)
	}
	c.session = 9
	late := c.partial(one, seg(0, 0, 10), make([]byte, 10))
	if rep := late.prepare(c.leader()); rep.Status != wire.StatusUnavailable {
		t.Fatalf("prepare in another's turn: %v", rep.Status)
	}
	if _, st := order(); st != wire.StatusUnavailable {
		t.Fatalf("a second turn: %v", st)
	}
	c.session = 8
	mine := c.partial(one, seg(0, 0, 10), make([]byte, 10)).send().commit() // ends the turn
	c.session = 9
	after := c.partial(one, seg(0, 0, 10), make([]byte, 10))
	if rep := after.prepare(c.leader()); rep.Status != wire.StatusOK {
		t.Fatalf("prepare after the turn: %v", rep.Status)
	}
	_ = mine
}

// The leader folds overlays in the background, while readers read.
func TestFold(t *testing.T) { synctest.Test(t, testFold) }

func testFold(t *testing.T) {
	for _, away := range []bool{false, true} {
		c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 4, Idle: time.Hour} })
		rng := rand.New(rand.NewPCG(7, 8))
		model := c.model()
		c.full(one, [][]byte{random(rng, 30000), random(rng, 20000)}).send().commit().apply(model)
		if away {
			d := c.member(0)
			c.stop(d)
			c.down(d)
		}
		leader := c.member(c.leader())
		for i := range 9 {
			off, n := uint32(rng.IntN(unit-9000)), uint32(1+rng.IntN(9000))
			segs := seg(uint8(rng.IntN(2)), off, n)
			if i%3 == 0 {
				segs = append(segs, wire.Segment{Shard: segs[0].Shard ^ 1, Zero: true, Off: off, Len: n})
			}
			c.partial(one, segs, random(rng, int(n))).send().commit().apply(model)
		}
		c.until("the stripe is folded", func() bool { return leader.s.Stats().Folds > 0 })
		c.check(one, model)
		for _, i := range []int{1, 2, 3} {
			vs, err := c.member(i).s.targets[c.slot().Members[i]].versions(c.common(one, i).Key)
			if err != nil || len(vs) == 0 || vs[0].Kind != wire.Full || !vs[0].Fold || vs[0].State != wire.Complete {
				t.Fatalf("position %d after the fold: %v, %+v", i, err, vs)
			}
		}
		w := c.partial(one, seg(1, 1, 2), []byte{1, 2}).send()
		w.apply(model)
		c.check(one, model)
	}
}

// The leader does not fold while only k members are live: the overlays are on m+1 members, and the fold would be on k.
func TestNoFoldWithTooFewMembers(t *testing.T) { synctest.Test(t, testNoFoldWithTooFewMembers) }

func testNoFoldWithTooFewMembers(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.Fold = stripe.FoldPolicy{Overlays: 100, Idle: time.Hour} })
	rng := rand.New(rand.NewPCG(7, 9))
	model := c.model()
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
	c.partial(one, seg(0, 10, 5000), random(rng, 5000)).send().commit().apply(model)
	first := c.member(c.leader())
	fold := func() error { return c.foldOn(first, one) }
	for _, d := range []*daemon{c.member(0), c.member(1)} {
		c.stop(d)
		c.down(d)
	}
	if err := fold(); !errors.Is(err, leader.ErrCannotFold) {
		t.Errorf("with two of four members: %v", err)
	}
	c.check(one, model)
}

// With m members away, clients can still read and write everything.
func TestDegraded(t *testing.T) { synctest.Test(t, testDegraded) }

func testDegraded(t *testing.T) {
	for _, away := range [][]int{{0}, {2}, {0, 1}, {1, 3}, {2, 3}} {
		c := newTestCluster(t, "ec:2+2", 4)
		rng := rand.New(rand.NewPCG(9, 10))
		model := c.model()
		c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit().apply(model)
		c.partial(one, seg(0, 10, 5000), random(rng, 5000)).send().apply(model)
		var ds []*daemon
		for _, i := range away {
			ds = append(ds, c.member(i))
		}
		for _, d := range ds {
			c.stop(d)
			c.down(d)
		}
		c.check(one, model)
		c.partial(one, seg(1, 10, 5000), random(rng, 5000)).send().apply(model)
		c.check(one, model)
		c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().apply(model)
		c.check(one, model)
		for _, d := range ds { // and they come back, with what they missed
			c.start(d)
		}
		c.synced()
		c.check(one, model)
	}
}

// A writer loses an answer and sends its write again. Meanwhile the first try was rolled forward, read
// and overwritten. The targets tell the writer so, and the old bytes do not come back, even if all members
// have restarted since.
func TestRedoOfACompleteWrite(t *testing.T) { synctest.Test(t, testRedoOfACompleteWrite) }

func testRedoOfACompleteWrite(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(39, 40))
	first := []*write{
		c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send(),
		c.partial(stripe.Stripe{Inode: 9}, seg(1, 0, 3000), random(rng, 3000)).send(),
	}
	for _, w := range first {
		if rep := c.resolve(w.x, w.tag); rep.Status != wire.StatusOK {
			t.Fatal(rep.Status)
		}
		c.full(w.x, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
	}
	redo := func(w *write) {
		old := w.tag
		for _, pos := range w.live() {
			if rep := w.prepare(pos); rep.Status != wire.StatusExist {
				t.Errorf("position %d: %v", pos, rep.Status)
			}
		}
		w.tag.HLC = c.nextTag().HLC // refused elsewhere, it comes with a higher one
		for _, pos := range w.live() {
			if rep := w.prepare(pos); rep.Status != wire.StatusExist {
				t.Errorf("position %d, a higher tag: %v", pos, rep.Status)
			}
			r := wire.Retag{Common: c.common(w.x, pos), Old: old, New: w.tag}
			if w.kind == wire.Partial {
				r.Flags = wire.FlagRetagPartial
			}
			if rep := c.call(r.Target, wire.OpRetag, wire.AppendRetag(nil, &r), nil, nil); rep.Status != wire.StatusExist {
				t.Errorf("position %d, retagged: %v", pos, rep.Status)
			}
		}
		w.tag = old
	}
	redo(first[0])
	redo(first[1])
	for _, d := range c.daemons {
		c.stop(d)
	}
	c.startAll()
	redo(first[0])
	redo(first[1])
	never := c.full(one, [][]byte{random(rng, unit), random(rng, unit)})
	c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).send().commit()
	if rep := never.prepare(0); rep.Status != wire.StatusStaleTag {
		t.Errorf("one that never was: %v", rep.Status)
	}
}

// sendEventually is send by a client that fetches a newer map when a target tells it to.
func (w *write) sendEventually() *write {
	w.c.t.Helper()
	for range 1000 {
		w.c.spread()
		m, ok := w.c.meta.get(), true
		w.tag = w.c.nextTag()
		for _, i := range w.live() {
			ok = ok && w.prepare(i).Status == wire.StatusOK
			if in := w.c.slot().IncomingAt(i); ok && !in.IsZero() && m.IsUp(in) {
				ok = w.prepareAt(in, i).Status == wire.StatusOK
			}
		}
		if ok && w.c.meta.get() == m {
			return w
		}
	}
	w.c.t.Fatal("a thousand tries to write")
	return w
}
