package server

import (
	"bytes"
	"errors"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/server/internal/peer"
	"rfs/server/stripe"
	"rfs/transport/wire"
)

var one = stripe.Stripe{Inode: 100, Stripe: 3}

// A target refuses requests of another epoch, and sends its own. It refuses everything while the metadata
// service does not hear from it, and the writes of clients whose sessions have ended.
func TestFencing(t *testing.T) { synctest.Test(t, testFencing) }

func testFencing(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	w := c.full(one, [][]byte{{1}, {2}})
	hdr, payload := w.at(1)
	gone := c.member(0)
	c.down(gone)
	src := c.buf(payload)
	defer src.Release()
	rep := c.call(c.slot().Members[1], wire.OpPrepare, hdr, src, nil)
	slot, m, err := wire.DecodeStaleEpoch(rep.Header)
	if rep.Status != wire.StatusStaleEpoch || err != nil || slot != c.slot().Epoch || m != c.meta.get().Epoch {
		t.Fatalf("%v, slot epoch %d, map epoch %d, %v", rep.Status, slot, m, err)
	}
	if rep := w.prepare(0); rep.Status == wire.StatusOK {
		t.Fatal("a target that was declared down took a write")
	}
	pause.Signal(gone.s.agent.beat)
	c.until("it is registered again", func() bool { return c.meta.get().IsUp(gone.id) })
	c.synced()
	if rep := w.prepare(0); rep.Status != wire.StatusOK {
		t.Fatalf("after it came back: %v", rep.Status)
	}

	d := c.member(1)
	tg := d.s.targets[d.id]
	c.meta.mu.Lock()
	c.meta.silent = true
	c.meta.mu.Unlock()
	until := tg.started.Add(time.Duration(tg.serveUntil.Load()))
	if tg.outOfService(until.Add(-1)) != "" || tg.outOfService(until) == "" {
		t.Fatal("fenced at another time than half a lease after the last acknowledged heartbeat")
	}
	tg.serveUntil.Store(1)
	if rep := w.prepare(1); rep.Status != wire.StatusUnavailable {
		t.Fatalf("a fenced target: %v", rep.Status)
	}
	c.meta.mu.Lock()
	c.meta.silent = false
	c.meta.ended = append(c.meta.ended, c.session)
	c.meta.mu.Unlock()
	pause.Signal(d.s.agent.beat)
	c.until("the target serves again", func() bool { return w.prepare(1).Status != wire.StatusUnavailable })
	if rep := w.prepare(1); rep.Status != wire.StatusSessionLost {
		t.Fatalf("a session that ended: %v", rep.Status)
	}
}

// Targets find damage on the wire and on disk, and repair it from the other shards.
func TestCorruption(t *testing.T) { synctest.Test(t, testCorruption) }

func testCorruption(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4)
	rng := rand.New(rand.NewPCG(19, 20))
	model := c.model()
	w := c.full(one, [][]byte{random(rng, unit), random(rng, unit)})
	hdr, payload := w.at(0)
	payload = append([]byte(nil), payload...)
	payload[5000] ^= 1
	src := c.buf(payload)
	defer src.Release()
	if rep := c.call(c.slot().Members[0], wire.OpPrepare, hdr, src, nil); rep.Status != wire.StatusBadPayload {
		t.Fatalf("a damaged payload: %v", rep.Status)
	}
	w.send().commit().apply(model)
	p := c.partial(one, seg(0, 20000, 5000), random(rng, 5000)).send().commit()
	p.apply(model)
	for pos := range 4 {
		for _, mark := range [][]byte{w.shards[pos][12288:12300], p.bytes[0][100:112]} {
			if pos != 0 && pos < 2 && bytes.Equal(mark, p.bytes[0][100:112]) {
				continue // the overlay is not on this one
			}
			damage(t, c.member(pos).dir, mark)
		}
		if pos < 2 {
			if _, _, _, st := c.readAt(one, pos, 0, 0, rfs.Tag{}); st != wire.StatusCorrupt {
				t.Fatalf("a read of a damaged shard: %v", st)
			}
		} else {
			c.readAt(one, pos, wire.FlagOverlays, 0, rfs.Tag{})
			c.readAt(one, pos, wire.FlagExact, 0, w.tag)
		}
		d := c.member(pos)
		key := c.common(one, pos).Key
		buf := make([]byte, chunkstore.MaxPayload)
		c.until("it is mended", func() bool {
			_, _, err := d.s.targets[d.id].store.ReadVersion(key, w.tag, chunkstore.Full, buf)
			if err == nil && pos != 1 {
				_, _, err = d.s.targets[d.id].store.ReadVersion(key, p.tag, chunkstore.Partial, buf)
			}
			if err != nil && pos < 2 {
				c.readAt(one, pos, 0, 0, rfs.Tag{}) // finds the next
			} else if err != nil {
				c.readAt(one, pos, wire.FlagOverlays, 0, rfs.Tag{})
				c.readAt(one, pos, wire.FlagExact, 0, w.tag)
			}
			return err == nil
		})
		c.check(one, model)
	}
}

// damage flips a bit behind the bytes mark in the target's segments.
func damage(t *testing.T, dir string, mark []byte) {
	t.Helper()
	hit := false
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() || !strings.Contains(path, "segments") {
			return err
		}
		b, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		i := bytes.Index(b, mark)
		if i < 0 {
			return nil
		}
		hit = true
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		defer f.Close()
		_, err = f.WriteAt([]byte{mark[0] ^ 1}, int64(i))
		return err
	})
	if err != nil || !hit {
		t.Fatalf("nothing to damage in %s: %v", dir, err)
	}
}

// The janitor settles versions that a dead writer left, without a reader.
func TestJanitorSettles(t *testing.T) { synctest.Test(t, testJanitorSettles) }

func testJanitorSettles(t *testing.T) {
	c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.ResolveAfter = 20 * time.Millisecond })
	rng := rand.New(rand.NewPCG(21, 22))
	w := c.full(one, [][]byte{random(rng, unit), random(rng, unit)}).sendEventually() // the janitor may be faster
	dead := c.partial(one, seg(0, 0, 100), random(rng, 100))
	dead.prepare(0) // all data positions of its W: enough to complete it
	model := c.model()
	w.apply(model)
	dead.apply(model)
	for pos := range 4 {
		c.untilSettled(pos, 1)
	}
	c.check(one, model)
}

// untilSettled waits until a position has at least n versions of the stripe one, and none is prepared.
func (c *cluster) untilSettled(pos, n int) {
	d := c.member(pos)
	c.until("nothing is prepared", func() bool {
		vs, err := d.s.targets[d.id].versions(c.common(one, pos).Key)
		return err == nil && len(vs) >= n && !slices.ContainsFunc(vs, func(v stripe.Version) bool { return v.State == wire.Prepared })
	})
}

// Many overlays make the janitor look at a stripe early. It does not forget the version that is too young to be settled then.
func TestJanitorSettlesAfterManyOverlays(t *testing.T) {
	for _, pos := range []int{0, 2, 3} {
		synctest.Test(t, func(t *testing.T) {
			const overlays = 4
			c := newTestCluster(t, "ec:2+2", 4, func(o *Options) { o.ResolveAfter, o.Fold.Overlays = 3*time.Second, overlays })
			for i := range uint32(overlays) {
				c.partial(one, seg(0, 100*i, 100), make([]byte, 100)).send().commit()
			}
			c.partial(one, seg(0, 1000, 100), make([]byte, 100)).prepare(pos)
			c.untilSettled(pos, 0)
		})
	}
}

// A full target refuses writes with NO-SPACE, and still reads and deletes.
func TestFullTarget(t *testing.T) { synctest.Test(t, testFullTarget) }

func testFullTarget(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	var last stripe.Stripe
	var st wire.Status
	for i := range uint32(4000) {
		x := stripe.Stripe{Inode: 9, Stripe: i}
		w := c.full(x, [][]byte{make([]byte, unit), make([]byte, unit)})
		if st = w.prepare(2).Status; st != wire.StatusOK {
			break
		}
		last = x
	}
	if st != wire.StatusNoSpace {
		t.Fatalf("a full target: %v", st)
	}
	if _, _, _, st := c.readAt(last, 2, 0, 0, rfs.Tag{}); st != wire.StatusUnresolved {
		t.Fatalf("a read of a full target: %v", st)
	}
	if rep := c.call(c.slot().Members[2], wire.OpDelete, wire.AppendCommon(nil, &wire.Common{Target: c.slot().Members[2], Key: rfs.ShardKey{Inode: 9}}), nil, nil); rep.Status != wire.StatusOK {
		t.Fatalf("a delete on a full target: %v", rep.Status)
	}
	if st := c.full(one, [][]byte{make([]byte, unit), make([]byte, unit)}).prepare(2).Status; st != wire.StatusOK {
		t.Fatalf("after the delete: %v", st)
	}
}

// A target whose disk keeps failing goes out of service, and the metadata service hears of it.
func TestFailingDisk(t *testing.T) { synctest.Test(t, testFailingDisk) }

func testFailingDisk(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	d := c.member(1)
	tg := d.s.targets[d.id]
	for i := range d.s.opts.MaxErrors {
		if why := tg.outOfService(time.Now()); why != "" {
			t.Fatalf("out of service after %d errors: %s", i, why)
		}
		if st := tg.statusOf(d.s, errors.New("input/output error")); st != wire.StatusIO {
			t.Fatal(st)
		}
	}
	if st := c.full(one, [][]byte{{1}, {2}}).prepare(1).Status; st != wire.StatusUnavailable {
		t.Fatalf("a failed target: %v", st)
	}
	c.until("the target is down", func() bool { return !c.meta.get().IsUp(d.id) })
	c.spread()
	model := c.model()
	c.full(one, [][]byte{{1}, {2}}).send().apply(model)
	c.check(one, model)
}

// A server refuses malformed and misdirected requests.
func TestRefusals(t *testing.T) { synctest.Test(t, testRefusals) }

func testRefusals(t *testing.T) {
	c := newTestCluster(t, "ec:2+1", 3)
	w := c.full(one, [][]byte{{1}, {2}})
	good, payload := w.at(1)
	id := c.slot().Members[1]
	src := c.buf(payload)
	defer src.Release()
	change := func(f func(h []byte)) []byte {
		h := append([]byte(nil), good...)
		f(h)
		return h
	}
	for _, x := range []struct {
		name string
		op   wire.Op
		hdr  []byte
		want wire.Status
	}{
		{"no header", wire.OpPrepare, nil, wire.StatusBadRequest},
		{"half a header", wire.OpPrepare, good[:100], wire.StatusBadRequest},
		{"another node's target", wire.OpPrepare, change(func(h []byte) { h[32]++ }), wire.StatusNotFound},
		{"another position", wire.OpPrepare, change(func(h []byte) { h[60] = 2 }), wire.StatusBadRequest},
		{"a pool that is not there", wire.OpPrepare, change(func(h []byte) { h[62] = 9 }), wire.StatusUnavailable},
		{"a slot that is not there", wire.OpPrepare, change(func(h []byte) { h[64] = 9 }), wire.StatusUnavailable},
		{"an epoch yet to come", wire.OpPrepare, change(func(h []byte) { h[68] = 99 }), wire.StatusUnavailable},
		{"an unknown operation", wire.OpTest, good, wire.StatusUnknownOp},
		{"resolve at who does not lead", wire.OpResolve, change(func(h []byte) {})[:96], wire.StatusNotLeader},
		{"a read into nothing", wire.OpRead, wire.AppendRead(nil, &wire.Read{Common: c.common(one, 1), N: 4096}), wire.StatusBadRequest},
	} {
		if rep := c.call(id, x.op, x.hdr, peer.Prefix(src, len(payload)), nil); rep.Status != x.want {
			t.Errorf("%s: %v, want %v", x.name, rep.Status, x.want)
		}
	}
	if _, err := New(Options{}); err == nil || !strings.Contains(err.Error(), "no target") || !strings.Contains(err.Error(), "no arena") {
		t.Errorf("options without anything: %v", err)
	}
}

// The heartbeats of a target end when its disk hangs. The target that fails of that does not blame the metadata service.
func TestAFailedTargetMissesNoLease(t *testing.T) { synctest.Test(t, testAFailedTargetMissesNoLease) }

func testAFailedTargetMissesNoLease(t *testing.T) {
	d := newTestCluster(t, "ec:2+2", 4).member(0)
	d.s.targets[d.id].serveUntil.Store(1)
	if d.s.Conditions()[d.id].Refuses.IsZero() {
		t.Error("a target without a lease does not say so")
	}
	d.s.targets[d.id].failed.Store(new("its disk hangs"))
	if since := d.s.Conditions()[d.id].Refuses; !since.IsZero() {
		t.Errorf("a failed target misses its lease since %v", since)
	}
}
