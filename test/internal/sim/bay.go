package sim

import (
	"context"
	"errors"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"time"

	"rfs/chunkstore"
	"rfs/internal/base/pause"
	"rfs/raftmeta/replica"
	"rfs/transport"
	"rfs/transport/wire"
)

// The daemons of a hunt behave as those of package node. A target registers in the background, a damaged store gets
// a new index, and targets and replicas that have failed are opened again.

// start starts a storage daemon, and reports whether its target serves within a lease.
func (h *hunt) start(d *daemon) bool {
	if d.kept == nil {
		d.kept = newKeptMap(d)
	}
	st, err := chunkstore.Open(h.storeOptions(d))
	if chunkstore.Damaged(err) && d == h.spoiled {
		h.reindex(d)
		st, err = chunkstore.Open(h.storeOptions(d))
	}
	h.must(d.name, err)
	register, serves := h.serveStore(h.ctx, d, h.net.Boot(d.name), st), make(chan bool, 1)
	s := d.run.server
	h.servers = append(h.servers, s)
	go func() {
		err := register()
		if serves <- err == nil; err != nil && !errors.Is(err, context.Canceled) {
			s.Fail(err)
		}
	}()
	select {
	case ok := <-serves:
		return ok
	case <-time.After(targetLease):
		return false
	}
}

func (h *hunt) startAll() {
	for _, d := range h.stores {
		if d.run == nil {
			h.start(d)
		}
	}
}

func (h *hunt) reindex(d *daemon) {
	h.t.Logf("%s gets a new index", d.name)
	_, err := chunkstore.Rebuild(h.ctx, h.storeOptions(d), func(int64, int64) {})
	h.must("new index", err)
}

// stop ends a daemon cleanly.
func (h *hunt) stop(d *daemon) {
	if d == h.spoiled || d == h.frail() || d.run.failure() != nil { // it may end with an error
		d.run.host.Kill(false)
	}
	d.run.stop()
	d.run.host.Kill(false)
	d.run = nil
}

// wait lets time pass, and opens what has failed again.
func (h *hunt) wait(long time.Duration) {
	for end := time.Now().Add(long); time.Now().Before(end); {
		time.Sleep(min(time.Until(end), time.Second))
		if d := h.frail(); d.run != nil && errors.Is(d.run.failure(), replica.ErrDamaged) {
			h.stop(d)
			h.startMeta(d)
		}
		for _, d := range h.stores {
			if d.run == nil || d.run.failure() == nil {
				continue
			}
			why := d.run.failure()
			if h.stop(d); chunkstore.Damaged(why) && d == h.spoiled {
				h.reindex(d)
			}
			h.start(d)
		}
	}
}

// try repeats do until it succeeds, for so long at most.
func (h *hunt) try(long time.Duration, do func(context.Context) error) error {
	for end := time.Now().Add(long); ; h.wait(300 * time.Millisecond) {
		ctx, cancel := context.WithTimeout(h.ctx, 5*time.Second)
		err := do(ctx)
		if cancel(); err == nil || !time.Now().Before(end) {
			return err
		}
	}
}

// insist ends the run unless do succeeds in time.
func (h *hunt) insist(what string, do func(context.Context) error) {
	h.must(what, h.try(2*longestCall, do))
}

// A slowHealing is a connection between targets on which a rebuild takes seconds. Otherwise no fault would meet one.
// In a third of the seeds a leader's requests about a stripe are sometimes late, so that whole writes overtake them.
type slowHealing struct {
	transport.Conn
	c *cluster
}

func (c slowHealing) Call(ctx context.Context, op wire.Op, hdr []byte, out, in transport.Buf) (transport.Reply, error) {
	switch {
	case !c.c.hunting.Load():
	case op == wire.OpList:
		pause.For(ctx, 1500*time.Millisecond)
	case c.c.seed%3 == 1 && slices.Contains([]wire.Op{wire.OpQuery, wire.OpPrepare, wire.OpCommit, wire.OpAbort}, op):
		rng := rand.New(rand.NewPCG(uint64(time.Now().UnixNano()), uint64(crc32.ChecksumIEEE(hdr))))
		pause.For(ctx, millis(rng, oneOf(rng, 1, 1, 30, 1000)))
	}
	return c.Conn.Call(ctx, op, hdr, out, in)
}
