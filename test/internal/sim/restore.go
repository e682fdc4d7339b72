package sim

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"math/rand/v2"
	"slices"
	"sync/atomic"

	"rfs"
	"rfs/internal/keptmap"
	"rfs/internal/vfs"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/replica"
	"rfs/raftmeta/session"
	"rfs/server"
	"rfs/transport"
	"rfs/transport/wire"
)

func (h *hunt) backUpOrRestore(d *daemon, rng *rand.Rand) {
	isFound := func(d *daemon) bool { // otherwise the admin has to copy a map, and those of a hunt are no files
		n := h.backupMap.NodeOf(d.id)
		return n != nil && n.Addr == d.node.Addr
	}
	switch {
	case h.undone != nil || h.grouped || rng.IntN(6) == 0 || !slices.ContainsFunc(h.stores, isFound):
		_ = h.try(0, h.backUp)
	case h.hasMovedSinceBackup() || rng.IntN(4) == 0:
		h.restore(rng)
	default: // a later restore is harder
		oneOf(rng, (*hunt).grow, (*hunt).removeTarget)(h, d, rng)
	}
}

func (h *hunt) hasMovedSinceBackup() bool {
	var m *placement.Map
	err := h.try(0, func(ctx context.Context) (err error) {
		m, err = h.admin.RefreshMap(ctx)
		return err
	})
	same := func(a, b placement.Slot) bool { return slices.Equal(a.Members, b.Members) }
	return err == nil && !slices.EqualFunc(m.Pools[0].Slots, h.backupMap.Pools[0].Slots, same)
}

func (h *hunt) backUp(ctx context.Context) error {
	var backup bytes.Buffer
	m, err := h.admin.RefreshMap(ctx)
	if err != nil {
		return err
	}
	_, err = h.admin.KeepPacks(ctx, archiveTime, func() error {
		_, _, err := h.admin.Backup(ctx, &backup, nil)
		return err
	})
	if err == nil {
		h.backup, h.backupMap = backup.Bytes(), m
	}
	return err
}

// restore loses all replicas, or all but one, and follows the runbook. Only the archive is promised to survive, so a
// new crew begins.
func (h *hunt) restore(rng *rand.Rand) {
	h.startAll()
	h.wait(targetLease) // they fetch the map
	h.chores.Wait()
	h.crew.kill()
	h.undone = h.crew
	clear(h.images) // the backup has the marks of their tenures
	h.cutPower(h.metas, rng, 0)
	first := h.metas[(slices.Index(h.metas, h.frail())+1)%replicas]
	s, err := h.openSurvivor(first, rng)
	h.must("restore", err)
	_, _, err = s.LearnMap(h.ctx, h.transport(h.console), h.arena, noStateDir)
	h.must("recover", errors.Join(err, s.Recover(first.node.Addr), s.Close()))
	h.startMeta(first)
	for _, d := range h.metas {
		if d != first {
			h.addReplica(d)
		}
	}
	h.crew = newCrew(h)
}

func (h *hunt) openSurvivor(d *daemon, rng *rand.Rand) (*replica.Survivor, error) {
	if rng.IntN(3) == 0 {
		h.t.Logf("all replicas but %s are lost", d.name)
		return replica.OpenSurvivor("meta", d.disk.Pebble(), h.log)
	}
	h.t.Log("all replicas are lost")
	d.disk = vfs.NewDisk(0)
	return replica.Restore("meta", d.disk.Pebble(), bytes.NewReader(h.backup), h.log)
}

// noStateDir does not exist.
const noStateDir = "testdata/no state"

// A keptMap is the newest map of a storage daemon. It stays in memory when the daemon restarts.
type keptMap struct {
	*keptmap.Keeper
	of   *daemon
	meta atomic.Pointer[session.Client] // of the newest process
}

func newKeptMap(d *daemon) *keptMap {
	k := &keptMap{of: d}
	k.Keeper = keptmap.NewKeeper(noStateDir, d.c.id, k, d.c.log)
	return k
}

func (k *keptMap) Records(ctx context.Context, prefix, from string) iter.Seq2[*metapb.Record, error] {
	return k.meta.Load().Records(ctx, prefix, from)
}

// guard returns the metadata service for a new process.
func (k *keptMap) guard(meta *session.Client) server.Meta {
	k.meta.Store(meta)
	return checkedMeta{meta, k, k.of.node}
}

// checkedMeta follows the type of that name in package node.
type checkedMeta struct {
	*session.Client
	kept *keptMap
	node placement.Node
}

func (c checkedMeta) Map(ctx context.Context, min rfs.Epoch) (*placement.Map, error) {
	m, err := c.Client.Map(ctx, min)
	if err == nil {
		err = c.kept.Admit(ctx, m)
	}
	if err != nil {
		return nil, err
	}
	c.kept.of.c.followMap(m)
	return m, nil
}

func (c checkedMeta) RegisterTarget(ctx context.Context, t placement.Target, clean bool) error {
	err := c.kept.Check(ctx)
	if err == nil {
		err = c.Client.RegisterTarget(ctx, t, clean)
	}
	if errors.Is(err, rfs.ErrNotFound) {
		err = errors.Join(err, c.RegisterNode(ctx, c.node))
	}
	return err
}

// A mapServer is a storage daemon that also answers a recovery.
type mapServer struct {
	*server.Server
	kept  *keptMap
	arena metapb.Arena
}

func (s mapServer) ServeRPC(ctx context.Context, r transport.Request) {
	if r.Op() == wire.OpKeptMap {
		s.kept.Serve(ctx, r, s.arena)
	} else {
		s.Server.ServeRPC(ctx, r)
	}
}
