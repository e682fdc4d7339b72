package stripe

import (
	"math/rand/v2"
	"slices"
	"testing"

	"rfs"
	"rfs/internal/base/testseed"
	"rfs/transport/wire"
)

// A write that returned is never lost. One that did not is there whole or not at all.
func TestResolveEverySubset(t *testing.T) {
	eachCase(t, func(t *testing.T, c *cluster, v Version, _ []*node, acked bool) {
		before := c.dump()
		res, _ := c.resolve(v.Tag, false, nil)
		complete, err := c.agree(v)
		if err != nil || !res.Settled {
			t.Fatalf("%v, %+v\n%s->\n%s", err, res, before, c.dump())
		}
		if acked && !complete {
			t.Fatalf("lost a committed write\n%s->\n%s", before, c.dump())
		}
	})
}

// The leader dies before any of its actions, and maybe another member with it. The next
// leader's outcome agrees with what readers may have seen already.
func TestResolveAfterLeaderDied(t *testing.T) {
	eachCase(t, func(t *testing.T, c0 *cluster, v Version, _ []*node, acked bool) {
		for stop := 0; ; stop++ {
			c := c0.clone()
			_, died := c.resolve(v.Tag, false, func(i int) bool { return i < stop })
			if !died {
				return
			}
			seen := slices.ContainsFunc(c.nodes, func(n *node) bool {
				x := find(n.held, v.ID)
				return x != nil && x.State == wire.Complete
			})
			absent := 0
			for _, n := range c.nodes {
				if n.absent {
					absent++
				}
			}
			for gone := -1; gone < len(c.nodes); gone++ {
				d := c.clone()
				if gone >= 0 {
					if d.nodes[gone].absent || absent == d.m {
						continue
					}
					d.nodes[gone].absent = true
				}
				before := d.dump()
				res, _ := d.resolve(v.Tag, false, nil)
				complete, err := d.agree(v)
				if err != nil || !res.Settled {
					t.Fatalf("after %d actions: %v, %+v\n%s->\n%s", stop, err, res, before, d.dump())
				}
				anyLive := slices.ContainsFunc(d.members(v.W), func(n *node) bool { return !n.absent })
				if (acked || seen) && !complete && anyLive {
					t.Fatalf("after %d actions: lost what a reader saw or a writer knows\n%s->\n%s", stop, before, d.dump())
				}
			}
		}
	})
}

// The remaining PREPAREs arrive between any of the leader's actions. If all of them are
// accepted, the write has returned, and must be there.
func TestResolveAgainstItsWriter(t *testing.T) {
	seed := testseed.Of(t)
	rng := rand.New(rand.NewPCG(seed, 1))
	eachCase(t, func(t *testing.T, c0 *cluster, v Version, rest0 []*node, _ bool) {
		for range 8 {
			c := c0.clone()
			var rest []*node
			for _, n := range rest0 {
				rest = append(rest, c.nodes[n.pos])
			}
			rng.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
			acked := true
			deliver := func(int) bool {
				for len(rest) > 0 && rng.IntN(3) == 0 {
					acked = rest[0].prepare(v, false) && acked
					rest = rest[1:]
				}
				return true
			}
			res, _ := c.resolve(v.Tag, false, deliver)
			for len(rest) > 0 {
				deliver(0)
			}
			if !res.Settled {
				t.Fatalf("seed %d: unsettled\n%s", seed, c.dump())
			}
			c.resolve(v.Tag, false, nil)
			complete, err := c.agree(v)
			if err != nil {
				t.Fatalf("seed %d: %v\n%s", seed, err, c.dump())
			}
			if acked && !complete {
				t.Fatalf("seed %d: lost a committed write\n%s", seed, c.dump())
			}
		}
	})
}

// A member comes back. It lacks versions that were written while it was away, and has
// versions that were dropped or trimmed. After a sync it has the same versions as the others.
func TestSyncOfOneMember(t *testing.T) {
	for _, sh := range shapes {
		k, m := sh[0], sh[1]
		for back := range k + m {
			c := newCluster(k, m)
			c.write(full(1, writes(k, m)["full"].W))
			c.nodes[back].put(partial(2, writes(k, m)["full"].W)) // a writer died here
			c.nodes[back].absent = true
			w := writes(k, m)["full"]
			w.Tag = tagOf(3)
			c.write(w)
			o := writes(k, m)["partial of two"]
			o.Tag = tagOf(4)
			c.write(o)
			n := c.nodes[back]
			n.absent, n.readable = false, false
			before := c.dump()
			res, _ := c.resolve(tagOf(0), true, nil)
			n.readable = true
			for _, v := range []Version{w, o} {
				complete, err := c.agree(v)
				if err != nil || !complete || !res.Settled {
					t.Fatalf("member %d: %v, %+v\n%s->\n%s", back, err, res, before, c.dump())
				}
			}
			if find(n.held, ID{tagOf(2), wire.Partial}) != nil {
				t.Fatalf("member %d kept what no one else has\n%s", back, c.dump())
			}
			v, live := c.view(true)
			var held [][]Version
			for _, n := range live {
				held = append(held, n.held)
			}
			if p := Decide(v, tagOf(9), tagOf(0), held); !p.Empty() {
				t.Fatalf("member %d: still to do: %+v", back, p)
			}
		}
	}
}

// A member that comes back drops the versions that the others trimmed while it was away.
func TestSyncDropsWhatWasTrimmed(t *testing.T) {
	for back := range 4 {
		c := newCluster(2, 2)
		c.write(full(1, set(0, 1, 2, 3)))
		c.write(partial(2, set(0, 2, 3)))
		for i, n := range c.nodes {
			if i != back {
				n.held = nil
			}
		}
		c.nodes[back].readable = false
		res, _ := c.resolve(tagOf(0), true, nil)
		if !res.Settled || len(c.nodes[back].held) > 0 {
			t.Fatalf("member %d: %+v\n%s", back, res, c.dump())
		}
	}
}

// All members restart at once. A version that was complete on enough of them is there
// again, in whatever order they return, unless a write may have missed all that are back.
func TestColdRestart(t *testing.T) {
	for _, sh := range shapes {
		k, m := sh[0], sh[1]
		for name, v := range writes(k, m) {
			for _, away := range subsets(k + m) { // members that were away for the last write, and stayed behind
				if len(away) > 0 && (m == 1 && len(away) > 1 || m > 1 && len(away) > m-1) {
					continue // fewer than the write quorum: there was no write
				}
				for _, late := range subsets(k + m) {
					c := newCluster(k, m)
					c.write(full(1, writes(k, m)["full"].W))
					for _, a := range away {
						c.nodes[a].absent = true
					}
					c.write(v)
					for i, n := range c.nodes {
						n.readable, n.absent = false, slices.Contains(late, i)
					}
					before := c.dump()
					res, _ := c.resolve(tagOf(0), true, nil)
					if len(late) > 0 && !res.Settled { // it waits; the others come
						for _, n := range c.nodes {
							n.absent = false
						}
						res, _ = c.resolve(tagOf(0), true, nil)
					}
					for _, n := range c.nodes {
						n.readable = true
					}
					complete, err := c.agree(v)
					if err != nil || !complete || !res.Settled || res.Lost > 0 {
						t.Fatalf("%d+%d %s, away %v, late %v: %v, complete %v, %+v\n%s->\n%s", k, m, name, away, late, err, complete, res, before, c.dump())
					}
				}
			}
		}
	}
}

// A version that survived on too few members is dropped when all are back. Readers then get the
// version below it, although it was superseded on some members.
func TestColdRestartDropsTheUnrecoverable(t *testing.T) {
	c := newCluster(4, 2)
	all := set(0, 1, 2, 3, 4, 5)
	for i, n := range c.nodes {
		for tag := 1; tag <= 1+i%2; tag++ {
			n.put(full(tag, all))
			n.commit(ID{tagOf(tag), wire.Full})
		}
		n.readable = false
	}
	res, _ := c.resolve(tagOf(0), true, nil)
	if !res.Settled || res.Lost != 1 || res.Newest != tagOf(1) {
		t.Fatalf("%+v\n%s", res, c.dump())
	}
	for _, n := range c.nodes {
		if b := Base(n.held); b == nil || b.Tag != tagOf(1) {
			t.Fatal(c.dump())
		}
	}
}

// A write gets a higher tag while a leader completes it under the first one. The version with the
// first tag, left on one member, is a duplicate and is dropped.
func TestResolveWhatWasRetagged(t *testing.T) {
	c := newCluster(2, 2)
	old, v := partial(1, set(0, 1, 2, 3)), partial(2, set(0, 1, 2, 3))
	v.Tag.Seq = old.Tag.Seq
	for i, n := range c.nodes {
		n.put(v)
		if i == 0 {
			n.put(old)
			n.commit(old.ID)
		}
	}
	for range 2 { // the first completes it under the second
		c.resolve(v.Tag, false, nil)
	}
	res, _ := c.resolve(v.Tag, false, nil)
	if complete, err := c.agree(v); !res.Settled || !complete || err != nil || find(c.nodes[0].held, old.ID) != nil {
		t.Errorf("%+v, %v\n%s", res, err, c.dump())
	}
}

// A leader completed a write under its first tag, and folded the stripe, while a member that was away took the write under its second tag. The
// second is completed, too. The fold has the first tag and all bytes below it, so it stays.
func TestResolveKeepsTheFoldOfWhatWasRetagged(t *testing.T) {
	c := newCluster(2, 2)
	all := set(0, 1, 2, 3)
	fold, second := full(1, all), partial(2, all)
	fold.Fold, second.Tag.Seq = true, fold.Tag.Seq
	c.write(fold)
	c.nodes[3].put(second)
	for range 2 { // the first completes the write under its second tag
		if res, _ := c.resolve(second.Tag, false, nil); !res.Settled || res.Back > 0 {
			t.Errorf("%+v\n%s", res, c.dump())
		}
	}
	if complete, err := c.agree(fold); !complete || err != nil {
		t.Errorf("fold complete: %v, %v\n%s", complete, err, c.dump())
	}
}

// All members are back from a restart, but none is compared yet. A leader has completed a write on two of them, so that its client knows it
// to be complete; on the third the client had just given it a higher tag. The write is not lost.
func TestResolveWhatWasRetaggedWhileCold(t *testing.T) {
	c := newCluster(2, 2)
	first, second := partial(1, set(0, 1, 2, 3)), partial(2, set(0, 1, 2, 3))
	second.Tag.Seq = first.Tag.Seq
	for _, n := range c.nodes {
		n.readable, n.whole = false, true
	}
	c.nodes[0].absent = true
	for i, vs := range [][]Version{1: {first, second}, 2: {second}, 3: {first}} {
		for _, v := range vs {
			c.nodes[i].put(v)
		}
		if i != 2 && len(vs) > 0 {
			c.nodes[i].commit(first.ID)
		}
	}
	before := c.dump()
	res, _ := c.resolve(tagOf(0), true, nil)
	for _, n := range c.nodes {
		n.readable = true
	}
	if complete, err := c.agree(first); !res.Settled || !complete || err != nil {
		t.Errorf("%+v, complete %v, %v\n%s->\n%s", res, complete, err, before, c.dump())
	}
}

// A fold that was prepared on any subset of the members is completed if it is complete on one, and else dropped: a TRIM may have
// passed while it was made. Until then readers use the overlays.
func TestResolveFold(t *testing.T) {
	for _, took := range subsets(4) {
		for committed := range len(took) + 1 {
			if committed > 0 && len(took) < 4 {
				continue // I1
			}
			c := newCluster(2, 2)
			all := set(0, 1, 2, 3)
			c.write(full(1, all))
			c.write(partial(2, set(0, 2, 3)))
			fold := full(2, all)
			fold.Fold = true
			for _, i := range took {
				c.nodes[i].prepare(fold, true)
			}
			for _, i := range took[:committed] {
				c.nodes[i].commit(fold.ID)
			}
			res, _ := c.resolve(tagOf(2), false, nil)
			complete, err := c.agree(fold)
			if err != nil || !res.Settled || complete != (committed > 0) {
				t.Fatalf("took %v, committed %d: %v, complete %v, %+v\n%s", took, committed, err, complete, res, c.dump())
			}
		}
	}
}

// After a crash the members may have kept no more than a fold that is not known complete. Then it is completed.
func TestOnlyAFoldIsLeft(t *testing.T) {
	c := newCluster(2, 2)
	fold := full(2, set(0, 1, 2, 3))
	fold.Fold = true
	for _, n := range c.nodes {
		n.put(fold)
		n.readable = false
	}
	res, _ := c.resolve(tagOf(2), true, nil)
	if !res.Settled || res.Newest != fold.Tag || res.Back > 0 {
		t.Errorf("%+v\n%s", res, c.dump())
	}
}

// The ABORT of a fold that a TRIM had passed is lost in a power cut. Its parity may have dead bytes.
func TestAnAbortedFoldStaysAborted(t *testing.T) {
	all := set(0, 1, 2)
	base, fold := full(2, all), full(4, all)
	base.State, fold.Fold = wire.Complete, true
	overlay := Version{ID: ID{Tag: fold.Tag, Kind: wire.Partial}, W: all, State: wire.Complete}
	v := &View{K: 2, M: 1, Members: []Member{{Pos: 0}, {Pos: 1}}, Informed: true, HolderAway: true}
	if p := Decide(v, fold.Tag, tagOf(3), [][]Version{{overlay, fold}, {overlay, fold}}); len(p.Drops) != 2 || len(p.Commits) > 0 {
		t.Errorf("after a TRIM of its base: %+v", p)
	}
	if p := Decide(v, fold.Tag, tagOf(1), [][]Version{{base, overlay, fold}, {base, overlay, fold}}); len(p.Commits) != 2 {
		t.Errorf("after a TRIM below its base: %+v", p)
	}
}

// The Resolver leaves a version undecided while absent members may hold it.
func TestUndecidableWaits(t *testing.T) {
	c := newCluster(4, 2)
	v := full(2, set(0, 1, 2, 3, 4, 5))
	c.nodes[0].prepare(v, false)
	c.nodes[0].readable = false
	for i := 1; i < 4; i++ {
		c.nodes[i].absent = true
	}
	if res, _ := c.resolve(v.Tag, false, nil); res.Settled || res.Back > 0 {
		t.Fatalf("%+v\n%s", res, c.dump())
	}
	if !leader(c) {
		t.Fatal("two members are live")
	}
}

// Failed actions and late events never lead to a wrong answer.
func TestResolverStopsAtAFailure(t *testing.T) {
	v := full(2, set(0, 1, 2, 3))
	for fail := 0; ; fail++ {
		c := newCluster(2, 2)
		c.nodes[0].prepare(v, false)
		c.nodes[1].prepare(v, false)
		view, live := c.view(false)
		r, todo := NewResolver(view, v.Tag)
		failed := false
		var res Result
		for i := 0; len(todo) > 0; i++ {
			a := todo[0]
			todo = todo[1:]
			if a.Do == Answer {
				res = a.Result
				break
			}
			e := act(live, a)
			if i == fail {
				e.OK, failed = false, true
			}
			todo = append(todo, r.Step(e)...)
			if r.step != Query {
				r.Step(Event{Do: Query, OK: true}) // a stray of a step that is over
			}
		}
		if res.Settled == failed {
			t.Fatalf("failed %v: %+v", failed, res)
		}
		if !failed {
			return
		}
	}
}

// Exactly k members have a version, and one of them has a bad block.
func TestAnUnfinishedWriteWithABadBlock(t *testing.T) {
	for _, x := range []struct {
		name                            string
		readable                        rfs.ShardSet
		complete, current, absent, goes bool
	}{
		{name: "a dead writer", readable: set(0, 1, 2, 3), goes: true},
		{name: "it may be synced without its COMMITs"},
		{name: "it may have returned", readable: set(2, 3)},
		{name: "it is complete", readable: set(0, 1, 2, 3), complete: true},
		{name: "a silent member", absent: true, current: true},
		{name: "a power cut", current: true, goes: true},
		{name: "a power cut after its COMMIT", current: true, complete: true, goes: true},
	} {
		c, v := newCluster(2, 2), full(2, set(0, 1, 2, 3))
		c.write(full(1, v.W))
		for _, n := range c.nodes {
			if n.readable, n.current = x.readable.Has(n.pos), x.current; n.pos >= 2 {
				n.put(v)
			}
		}
		if c.nodes[0].absent, c.nodes[3].bad = x.absent, true; x.complete {
			c.nodes[3].commit(v.ID)
		}
		res, _ := c.resolve(tagOf(0), true, nil)
		if res.Settled != x.goes || (find(c.nodes[2].held, v.ID) == nil) != x.goes {
			t.Errorf("%s: %+v\n%s", x.name, res, c.dump())
		}
	}
}
