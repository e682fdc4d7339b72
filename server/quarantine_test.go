package server

import (
	"errors"
	"syscall"
	"testing"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/quarantine"
	"rfs/internal/vfs"
	"rfs/server/internal/peer"
	"rfs/server/internal/reclaim"
	"rfs/transport/wire"
)

func (d *daemon) reclaimer() *reclaim.Reclaimer { return d.s.targets[d.id].reclaim }

// abort sends a leader's ABORT.
func (w *write) abort(pos int) wire.Status {
	c := w.c.common(w.x, pos)
	c.Session = 0
	hdr := wire.AppendCommit(nil, &c, []wire.CommitEntry{{Key: c.Key, Kind: w.kind, Tag: w.tag}})
	return w.c.call(c.Target, wire.OpAbort, hdr, nil, nil).Status
}

func TestFreeDemandsEvidence(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		w, d := c.fresh(0).send().commit(), c.member(0)
		w.apply(c.models[nth(0)])
		own, stray := rfs.ShardKey{Inode: nth(0).Inode}, rfs.ShardKey{Inode: 1, Shard: 1}
		sl, _ := peer.Find(d.s.Map(), 0, 0)
		if err := d.reclaimer().Free(reclaim.Stray{Slot: sl, Key: own}); !errors.Is(err, reclaim.ErrUnproven) {
			c.t.Errorf("a member's shard as a stray: %v", err)
		}
		mark, _ := c.store(0).Held()
		d.reclaimer().Free(reclaim.Superseded{Mark: mark, Map: sl.Map})
		if _, some := c.store(0).Held(); !some {
			c.t.Error("an old version is freed before the peers have flushed")
		}
		for pos := 1; pos < 4; pos++ {
			c.stop(c.member(pos))
			c.down(c.member(pos))
		}
		if st := w.abort(0); st != wire.StatusUnavailable {
			c.t.Errorf("a leader gives up on silent members: %v", st)
		}
		c.store(0).Put(stray, chunkstore.Version{Tag: w.tag, Kind: chunkstore.Full, State: chunkstore.Complete}, nil, nil)
		c.stop(d)
		c.start(d)
		c.rest(0)
		if vs, _ := c.store(0).Versions(stray); len(vs) != 1 {
			c.t.Error("a stray is freed while its slot waits")
		}
		for pos := 1; pos < 4; pos++ {
			c.start(c.member(pos))
		}
		c.spread()
		c.synced()
		c.until("the stray is freed", func() bool { return d.s.Freed()["moved"] == 1 })
		if n := d.reclaimer().Quarantine.Bytes(); n != 0 {
			c.t.Errorf("%d bytes are in quarantine", n)
		}
	})
}

func TestQuarantine(t *testing.T) {
	runResting(t, "", 4, func(c *resting) {
		d := c.member(0)
		c.cut(0)
		c.remove(wire.OpDelete, 1, 1, 2, 3)
		c.back(0, 1)
		r := d.reclaimer()
		giveUp := func(i int) {
			if st := c.fresh(i).sendEventually().commit().abort(0); st != wire.StatusOK {
				c.t.Fatal(st)
			}
		}
		has := func(after string, want int) {
			if all, _ := r.Quarantine.List(0, 9); len(all) != want {
				c.t.Errorf("after %s the quarantine has %v, want %d stripes; freed: %v", after, all, want, d.s.Freed())
			}
		}
		has("a missed removal", 0)
		for i := range 3 {
			giveUp(20 + i)
		}
		has("three drops", 3)
		c.remove(wire.OpDelete, 20, 0, 1, 2, 3)
		c.remove(wire.OpTrim, 21, 0, 1, 2, 3)
		has("a removal and a truncation", 1)

		mend := d.disk.Inject(vfs.Rule{Op: vfs.OpCreate, Path: "*-*.tmp", Err: syscall.ENOSPC})
		giveUp(23)
		mend()
		has("a failed copy", 1)

		leave := d.disk.Crowd(0)
		for range 2 {
			if st := d.s.noSpace(d.s.targets[d.id]); st != wire.StatusUnavailable {
				c.t.Errorf("a writer gets %v", st)
			}
		}
		leave()
		has("a write without space", 0)
		if n := d.s.Freed(); n["outvoted"] != 1 || n["given_up"] != 4 || r.Missed.Load() != 1 || r.Evicted.Load() != 1 {
			c.t.Errorf("freed %v, missed %d, evicted %d", n, r.Missed.Load(), r.Evicted.Load())
		}

		for step, body := range map[uint8]string{quarantine.StepList: "{", 99: "{}"} {
			hdr := append(wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: step}), body...)
			if st := c.call(d.id, wire.OpQuarantine, hdr, nil, nil).Status; st != wire.StatusBadRequest {
				c.t.Errorf("step %d with %q: %v", step, body, st)
			}
		}
	})
}
