package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"path"
	"slices"
	"time"

	"rfs"
	"rfs/chunkstore"
	"rfs/fsck"
	"rfs/internal/tree/subtree"
	"rfs/internal/vfs"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/session"
	"rfs/transport/wire"
)

// commands are what an admin does in a hunt, at any moment. The service may refuse them.
var commands = []mishap{
	{"target drain", func(h *hunt, _ *daemon, rng *rand.Rand) {
		_ = h.drain(oneOf(rng, h.stores...), rng.IntN(4) == 0)
	}},
	{"target lost", (*hunt).declareLost},
	{"target rm", (*hunt).removeTarget},
	{"a server is added", (*hunt).grow},
	{"a disk moves", (*hunt).moveDisk},
	{"meta remove and add", (*hunt).replaceReplica},
	{"fsck --repair", func(h *hunt, _ *daemon, _ *rand.Rand) {
		h.chores.Go(func() { _, _ = h.fsck(20*time.Second, true) })
	}},
	{"target scrub", once(askForScrub)},
	{"target check --repair", (*hunt).checkTarget},
	{"pool create", once(createPool)},
	{"pool rm", once(removePool)},
	{"meta lead", once(func(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
		return h.admin.MoveLeader(ctx, oneOf(rng, h.metas...).node.Addr)
	})},
	{"meta group", once(changeGroups)},
	{"client evict", once(evict)},
	{"snapshot", once(toggleSnapshot)},
	{"snapshot restore or clone", func(h *hunt, _ *daemon, rng *rand.Rand) { h.crew.startClone(rng) }},
	{"trash", once(useTrash)},
	{"damaged salvage", once(func(ctx context.Context, h *hunt, _ *daemon, _ *rand.Rand) error { return h.salvage(ctx) })},
	{"settings", once(changeSettings)},
	{"maintenance", once(func(ctx context.Context, h *hunt, d *daemon, rng *rand.Rand) error {
		return h.admin.Maintain(ctx, d.node.ID, millis(rng, 20000))
	})},
}

// once makes a step of a command that the admin does not repeat if it fails.
func once(do func(context.Context, *hunt, *daemon, *rand.Rand) error) func(*hunt, *daemon, *rand.Rand) {
	return func(h *hunt, d *daemon, rng *rand.Rand) {
		if err := h.try(0, func(ctx context.Context) error { return do(ctx, h, d, rng) }); err != nil {
			h.t.Logf("refused: %v", err)
		}
	}
}

func unlessGone(err error) error {
	if errors.Is(err, rfs.ErrNotFound) {
		return nil
	}
	return err
}

func (h *hunt) drain(d *daemon, undo bool) error {
	return h.try(0, func(ctx context.Context) error { return h.admin.Drain(ctx, d.id, undo) })
}

// declareLost gives up the targets that are down. Most of them will come back.
func (h *hunt) declareLost(*daemon, *rand.Rand) {
	for _, d := range slices.Concat(h.dead, h.stores) {
		if d.run == nil && h.spoiled == nil {
			_ = h.try(0, func(ctx context.Context) error { return h.giveUp(ctx, d) })
		}
	}
}

// askCost lists the files that the loss of a target costs. That must end although programs wait for the target.
func (h *hunt) askCost(d *daemon) error {
	return h.try(2*longestCall, func(context.Context) error {
		ctx, cancel := context.WithTimeout(h.ctx, longestCall)
		defer cancel()
		_, err := fsck.CostOfLoss(ctx, h.fsckConfig(false), d.id)
		return err
	})
}

func (h *hunt) giveUp(ctx context.Context, d *daemon) error {
	h.losses.gaveUp.Store(true)
	err := h.admin.DeclareLost(ctx, d.id)
	if !errors.Is(err, rfs.ErrNotFound) && !errors.Is(err, rfs.ErrInvalid) {
		h.givenUp[d] = true
	}
	return err
}

// removeTarget drains a target, and scraps its server as soon as the service lets it go.
func (h *hunt) removeTarget(d *daemon, _ *rand.Rand) {
	remove := func(ctx context.Context) error { return h.admin.RemoveTarget(ctx, d.id) }
	if h.drain(d, false) != nil {
		return
	}
	err := h.try(5*time.Second, remove)
	if h.stop(d); err == nil || h.try(targetLease, remove) == nil {
		h.bury(d)
		_ = h.try(0, func(ctx context.Context) error { return h.admin.RemoveNode(ctx, d.node.ID) })
	}
}

func (h *hunt) grow(*daemon, *rand.Rand) {
	if len(h.stores) < targets+3 {
		d := h.newHost()
		h.must(d.name, h.format(d))
		h.stores = append(h.stores, d)
		h.start(d)
	}
}

// moveDisk gives a target's server another address, or puts the disk into a new server.
func (h *hunt) moveDisk(d *daemon, rng *rand.Rand) {
	h.stop(d)
	to := h.newHost()
	to.node.ID = oneOf(rng, to.node.ID, d.node.ID)
	d.name, d.node = to.name, to.node
	h.start(d)
}

// replaceReplica gives the frail replica an empty disk.
func (h *hunt) replaceReplica(*daemon, *rand.Rand) {
	if h.grouped {
		return
	}
	d := h.frail()
	h.insist("meta remove", func(ctx context.Context) error {
		all, err := h.admin.Members(ctx)
		if i := slices.IndexFunc(all, func(m attr.Member) bool { return m.Addr == d.node.Addr }); i >= 0 {
			return h.admin.RemoveMember(ctx, all[i].ID)
		}
		return err
	})
	h.stop(d)
	h.addReplica(d)
}

func (h *hunt) addReplica(d *daemon) {
	d.disk = vfs.NewDisk(0)
	h.startMeta(d)
	h.insist("meta add", func(ctx context.Context) error {
		_, err := h.admin.AddMember(ctx, d.node.Addr)
		return err
	})
}

// addGroup adds a second metadata group. Such a hunt neither replaces a replica nor restores a backup.
func (h *hunt) addGroup(ctx context.Context) error {
	h.grouped = true
	_, err := h.admin.AddGroup(ctx, h.metaAddrs()...)
	return err
}

func changeGroups(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	if !h.grouped {
		return h.addGroup(ctx)
	}
	return errors.Join(h.admin.DrainGroup(ctx, 1, rng.IntN(3) == 0), h.admin.RemoveGroup(ctx, 1))
}

func askForScrub(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	for _, d := range h.running(rng) {
		conn, err := h.transport(h.console).Dial(ctx, d.node.Addr)
		if err != nil {
			return err
		}
		hdr := wire.AppendCommon(nil, &wire.Common{Target: d.id, Flags: wire.FlagScrub})
		_, err = conn.Call(ctx, wire.OpScrub, hdr, nil, nil)
		if err := errors.Join(err, conn.Close()); err != nil {
			return err
		}
	}
	return nil
}

// checkTarget checks a store after a crash or a clean stop. Neither may look like damage.
func (h *hunt) checkTarget(d *daemon, rng *rand.Rand) {
	if d == h.spoiled {
		return
	}
	if rng.IntN(2) == 0 {
		h.stop(d)
	} else {
		h.cutPower([]*daemon{d}, rng, 100)
	}
	report, err := chunkstore.Check(h.ctx, h.storeOptions(d), chunkstore.CheckOptions{Data: true, Repair: true})
	if h.must("target check", err); !report.OK() {
		h.t.Errorf("the check of %s finds %v", d.name, report.Problems)
	}
	h.start(d)
}

// createPool makes a second pool, which gets the new files.
func createPool(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	scheme := oneOf(rng, huntSchemes...)
	unit := stripeSize / uint32(scheme.K)
	id, err := h.admin.CreatePool(ctx, attr.PoolSpec{Name: "more", Scheme: scheme, Slots: 2, Unit: unit, Cell: unit / 2})
	if err != nil {
		return err
	}
	if m := h.crew.desks[0].current(); m != nil { // the command needs a session
		return m.meta.(*session.Client).SetPool(ctx, h.crew.dir, id)
	}
	return errDied
}

// removePool takes a new pool back, while the programs may be making their first files in it.
func removePool(ctx context.Context, h *hunt, d *daemon, rng *rand.Rand) error {
	created := createPool(ctx, h, d, rng)
	time.Sleep(millis(rng, 200))
	m := h.crew.desks[0].current()
	if m == nil {
		return errDied
	}
	return errors.Join(created, m.meta.(*session.Client).SetPool(ctx, h.crew.dir, 0), h.admin.RemovePool(ctx, "more"))
}

func evict(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	all, err := h.admin.Sessions(ctx)
	if len(all) == 0 {
		return err
	}
	return h.admin.Evict(ctx, oneOf(rng, all...).ID)
}

func (h *hunt) scope(dir rfs.InodeID) *subtree.Scope {
	return &subtree.Scope{Service: h.admin, Dir: dir, IsDir: true}
}

const huntSnapshot = "once"

// toggleSnapshot takes a snapshot of the files that are being written, or removes it.
func toggleSnapshot(ctx context.Context, h *hunt, _ *daemon, _ *rand.Rand) error {
	_, err := h.scope(h.crew.dir).CreateSnapshot(ctx, huntSnapshot)
	if errors.Is(err, rfs.ErrExist) {
		return h.scope(h.crew.dir).RemoveSnapshot(ctx, huntSnapshot)
	}
	return err
}

// useTrash gives the files that are being written a trash, takes it away, or empties it.
func useTrash(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	if rng.IntN(3) == 0 {
		return h.emptyTrash(ctx)
	}
	return h.scope(h.crew.dir).SetTrash(ctx, oneOf(rng, 0, 3*time.Second, archiveTime, archiveTime))
}

func (h *hunt) emptyTrash(ctx context.Context) error {
	p := retention{root: h.scope(h.crew.dir)}
	all, err := p.ghosts(ctx)
	if err != nil {
		return err
	}
	return p.root.Forget(ctx, all, func(subtree.Hit, wire.Status) {})
}

// salvage gives up the guard of one clone. The files that share its bytes must keep theirs.
func (h *hunt) salvage(ctx context.Context) error {
	file := h.scope(h.archive.space)
	file.IsDir, file.Below = false, [][]byte{[]byte(salvagedClone)}
	return file.Salvage(ctx)
}

// changeSettings runs the commands that must not touch any file of the hunt.
func changeSettings(ctx context.Context, h *hunt, _ *daemon, rng *rand.Rand) error {
	job := h.newName("job")
	_, created := h.admin.CreateJob(ctx, attr.JobSpec{Name: job})
	_, ended := h.admin.EndJob(ctx, job, millis(rng, 3000))
	_, extended := h.admin.ExtendJob(ctx, archiveJob, archiveTime, true)
	_, limited := h.admin.LimitUser(ctx, 0, new(oneOf[int64](rng, 0, 100)), nil)
	rule := &metapb.AgeRule{Account: uint64(h.crew.dir), Older: int64(24 * time.Hour), NoTrash: true}
	_, purged := h.admin.SetAgeRule(ctx, rule)
	_, jobLimited := h.admin.LimitJob(ctx, path.Base(h.crew.path), new(oneOf[int64](rng, 0, 100)), nil)
	stock := oneOf(rng, &metapb.SetStock{Public: []uint64{uint64(h.archive.past)}},
		&metapb.SetStock{Private: []uint64{uint64(h.archive.past)}})
	stock.Keep = new(oneOf(rng, 0, int64(time.Second)))
	policy := &metapb.SetPolicy{Policy: &metapb.Policy{Protect: new(rng.IntN(2) == 0), Snapshots: new(rng.Uint32N(2))}}
	return errors.Join(created, ended, extended, limited, jobLimited, purged, h.admin.ResetClock(ctx),
		h.admin.SetStock(ctx, stock), h.scope(h.archive.past).SetPolicy(ctx, policy), h.admin.RevokeKeys(ctx, job),
		h.admin.SetQuota(ctx, attr.UserAccount(0), attr.Quota{Bytes: 1 << 30}), h.admin.RemoveQuota(ctx, attr.UserAccount(0)),
		h.admin.SetRebuildWithin(ctx, oneOf(rng, 0, time.Hour)),
		h.admin.SetQuota(ctx, h.crew.dir, attr.Quota{Bytes: oneOf[int64](rng, 0, 1<<30)}))
}
