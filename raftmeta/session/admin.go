package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/nodekey"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// ---- storage daemons ----

// RegisterNode adds a node to the map, or changes its name, domain or address.
func (c *Client) RegisterNode(ctx context.Context, n placement.Node) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_RegisterNode{RegisterNode: attr.NodeToPB(n)}})
	return failed(err, "register node %s", n.Name)
}

// RegisterTarget adds a target to the map, or brings one back that was down. clean says that the target still has all
// that it ever acknowledged (same boot, clean index). Without it, the target must first sync its slots.
// t.Incomplete says that it may even lack synced writes, and needs cluster version 9.
func (c *Client) RegisterTarget(ctx context.Context, t placement.Target, clean bool) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_RegisterTarget{RegisterTarget: &metapb.RegisterTarget{
		Id: t.ID[:], Node: t.Node[:], Name: t.Name, Capacity: t.Capacity, Used: t.Used, Weight: t.Weight, Clean: clean,
		Incomplete: t.Incomplete,
	}}})
	return failed(err, "register target %v (%s)", t.ID, t.Name)
}

// SessionOwners returns the nonces of the clients that own a run of consecutive sessions, starting at the ID first.
// An ended session has the nonce 0. The list is empty if session first has not begun. The call needs a member's key
// and cluster version 3.
func (c *Client) SessionOwners(ctx context.Context, first rfs.SessionID) ([]uint64, error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListOwners{ListOwners: &metapb.ListOwners{First: uint32(first)}}}, 0)
	return rep.GetOwners(), failed(err, "ask for the owner of session %d", first)
}

// Heartbeat renews the lease of a node's targets and reports on them. cursor is
// that of the last reply, 0 at first.
func (c *Client) Heartbeat(ctx context.Context, node rfs.NodeID, targets []attr.TargetReport, cursor uint32) (attr.HeartbeatReply, error) {
	h := &metapb.Heartbeat{Node: node[:], EndedSince: cursor, TakesOpen: true}
	for _, t := range targets {
		h.Targets = append(h.Targets, &metapb.TargetReport{
			Target: t.Target[:], Capacity: t.Capacity, Used: t.Used, Failed: t.Failed, Detail: t.Detail, Clock: t.Clock, Starved: t.Starved,
			Waits: []byte(t.Waits), Pace: t.Pace, Proof: []byte(t.Proof),
		})
	}
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_Heartbeat{Heartbeat: h}}, 0)
	if err != nil {
		return attr.HeartbeatReply{}, fmt.Errorf("heartbeat of node %v: %w", node, err)
	}
	r := rep.GetHeartbeat()
	out := attr.HeartbeatReply{MapEpoch: rfs.Epoch(r.GetMapEpoch()), Cursor: r.GetEndedCursor(), Lease: time.Duration(r.GetLease()), Freeing: r.GetFreeing()}
	out.Verdicts = string(r.GetVerdicts())
	for _, s := range r.GetEnded() {
		out.Ended = append(out.Ended, rfs.SessionID(s))
	}
	out.EndedBelow = rfs.SessionID(r.GetEndedBelow())
	for _, s := range r.GetOpen() {
		out.Open = append(out.Open, rfs.SessionID(s))
	}
	for _, t := range r.GetDown() {
		out.Down = append(out.Down, attr.UUIDFrom(t))
	}
	return out, nil
}

// ReportTarget reports that a target does not answer. The leader declares it down if its heartbeats are late, too, or
// if the leader cannot reach it either.
func (c *Client) ReportTarget(ctx context.Context, t rfs.TargetID, detail string) error {
	_, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ReportTarget{ReportTarget: &metapb.ReportTarget{Target: t[:], Detail: detail}}}, 0)
	return failed(err, "report target %v", t)
}

// ReportLags tells the leader which targets are slow. The reports have an encoding that is internal to rfs.
func (c *Client) ReportLags(ctx context.Context, reports []byte) error {
	op := &metapb.ReportTarget{Lags: reports}
	_, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ReportTarget{ReportTarget: op}}, 0)
	return failed(err, "report slow targets")
}

// SlotsSynced reports that the target, a member or incoming member of the slots, has caught up with its peers as of
// the given slot epochs. It returns the epoch of the map that records this. Slots that have changed in the meantime
// are skipped.
func (c *Client) SlotsSynced(ctx context.Context, t rfs.TargetID, slots []placement.SlotEpoch) (rfs.Epoch, error) {
	op := &metapb.SlotSynced{Target: t[:]}
	for _, s := range slots {
		op.Slots = append(op.Slots, &metapb.SlotEpoch{Pool: uint32(s.Pool), Slot: uint32(s.Slot), Epoch: uint32(s.Epoch), LostFirst: uint32(s.Lost.First), LostEnd: uint32(s.Lost.End)})
	}
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_SlotSynced{SlotSynced: op}})
	return rfs.Epoch(rep.GetMapEpoch()), failed(err, "%d slots synced on target %v", len(slots), t)
}

// ---- administration ----
//
// A peer with a member's key may do all of this; a client's key does not allow it.

// CreatePool makes a pool over the targets that are up.
func (c *Client) CreatePool(ctx context.Context, s attr.PoolSpec) (rfs.PoolID, error) {
	rep, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_CreatePool{CreatePool: &metapb.CreatePool{
		Name: s.Name, Scheme: s.Scheme.String(), Slots: uint32(s.Slots), Unit: s.Unit, Cell: s.Cell,
	}}})
	return rfs.PoolID(rep.GetPool()), failed(err, "create pool %q", s.Name)
}

// Drain starts moving a target's slots to other targets. The target is empty once it belongs to no slot. If undo is
// true, Drain cancels the draining instead.
func (c *Client) Drain(ctx context.Context, t rfs.TargetID, undo bool) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_DrainTarget{DrainTarget: &metapb.DrainTarget{Target: t[:], Undo: undo}}})
	return failed(err, "drain target %v", t)
}

// DeclareLost gives up a target that is down. Slots stop waiting for it, and lose the writes that only it has.
func (c *Client) DeclareLost(ctx context.Context, t rfs.TargetID) error {
	op := &metapb.DrainTarget{Target: t[:], Lost: true}
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_DrainTarget{DrainTarget: op}})
	return failed(err, "declare target %v lost", t)
}

// Maintain says that the targets of a node will be back within the given time, so that nobody rebuilds their data. 0
// ends the maintenance.
func (c *Client) Maintain(ctx context.Context, n rfs.NodeID, length time.Duration) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_Maintenance{Maintenance: &metapb.Maintenance{Node: n[:], Length: int64(length)}}})
	return failed(err, "maintenance of node %v", n)
}

// SetRebuildWithin asks that the rebuild of a lost target ends within d after its failure. With 0, rebuilds
// take their default share of the disks.
func (c *Client) SetRebuildWithin(ctx context.Context, d time.Duration) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_RebuildWithin{RebuildWithin: &metapb.RebuildWithin{Length: int64(d)}}})
	return failed(err, "set the time of rebuilds")
}

// RemoveTarget removes a target from the map. The target must not belong to any slot.
func (c *Client) RemoveTarget(ctx context.Context, t rfs.TargetID) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_RemoveTarget{RemoveTarget: &metapb.RemoveTarget{Target: t[:]}}})
	return failed(err, "remove target %v", t)
}

// RemoveNode removes a node from the map. The node must have no targets.
func (c *Client) RemoveNode(ctx context.Context, n rfs.NodeID) error {
	_, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_RemoveNode{RemoveNode: &metapb.RemoveNode{Node: n[:]}}})
	return failed(err, "remove node %v", n)
}

func (c *Client) admin(ctx context.Context, req *metapb.AdminRequest) (*metapb.Response, error) {
	req.Cluster = c.clusterBytes()
	rep := new(metapb.Response)
	return rep, c.service.Do(ctx, wire.OpAdmin, req, rep, 0)
}

func (c *Client) leaderStatus(ctx context.Context) (*metapb.Response, error) {
	rep, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{Leader: true}}})
	c.noteGroups(rep)
	return rep, err
}

// Members returns the replicas of the metadata service as the leader has them.
func (c *Client) Members(ctx context.Context) ([]attr.Member, error) {
	s, err := c.LeaderStatus(ctx)
	return s.Members, err
}

// LeaderStatus returns the leader's status.
func (c *Client) LeaderStatus(ctx context.Context) (attr.ReplicaStatus, error) {
	rep, err := c.leaderStatus(ctx)
	return attr.ReplicaFromPB(rep.GetReplica()), failed(err, "status of the metadata service")
}

// AddMember adds a replica that was started with Join, at first as a learner. It returns the replica's id once the
// replica has caught up and become a voter. It is safe to retry.
func (c *Client) AddMember(ctx context.Context, addr transport.Addr) (uint64, error) {
	if c.number != 0 { // the host makes an empty replica first
		if err := c.initAt(ctx, addr, &metapb.Init{}); err != nil {
			return 0, failed(err, "add metadata replica %v", addr)
		}
	}
	rep, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_AddMember{AddMember: &metapb.AddMember{Addr: attr.AddrToPB(addr)}}})
	return rep.GetMember(), failed(err, "add metadata replica %v", addr)
}

// RemoveMember removes a replica from the cluster. The replica's directory is of no use afterwards.
func (c *Client) RemoveMember(ctx context.Context, id uint64) error {
	_, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_RemoveMember{RemoveMember: &metapb.RemoveMember{Id: id}}})
	return failed(err, "remove metadata replica %d", id)
}

// MoveLeader makes the replica at an address lead, and returns when it does. The caller need not reach the present leader.
func (c *Client) MoveLeader(ctx context.Context, to transport.Addr) error {
	p := &remote.Peer{Addr: to}
	defer p.Close()
	req := &metapb.AdminRequest{Cluster: c.clusterBytes(), Kind: &metapb.AdminRequest_Transfer{Transfer: &metapb.Transfer{}}}
	_, err := c.service.AdminAt(ctx, p, req)
	return failed(err, "make metadata replica %s lead", to.Address)
}

// ClusterStatus returns the status of every known replica, including those that the client has learned of from a
// leader. Err is set for a replica that does not answer within 2 s.
func (c *Client) ClusterStatus(ctx context.Context) (out []attr.ReplicaStatus) {
	var members []attr.Member
	learned := map[transport.Addr]bool{}
	for _, p := range c.service.Peers() {
		r := c.replicaStatus(ctx, p)
		if out, learned[p.Addr] = append(out, r), p.Learned; r.Role == "leader" {
			members = r.Members
		}
	}
	return slices.DeleteFunc(out, func(r attr.ReplicaStatus) bool { // it has moved, or is removed
		return r.Err != nil && learned[r.Addr] && members != nil &&
			!slices.ContainsFunc(members, func(m attr.Member) bool { return attr.SameAddr(m.Addr, r.Addr) })
	})
}

func (c *Client) replicaStatus(ctx context.Context, p *remote.Peer) attr.ReplicaStatus {
	asked := time.Now()
	s, err := c.askStatus(ctx, p, remote.FirstAttempt)
	out := attr.ReplicaFromPB(s)
	out.Skew = skew(s.GetClock(), asked, time.Now())
	if out.Addr, out.Err = p.Addr, err; err != nil {
		out.Error = err.Error()
	}
	return out
}

// skew returns the smallest possible offset of a remote clock that was read between the local times from and to. It
// is positive if that clock is ahead, and negative if it is behind.
func skew(clock int64, from, to time.Time) time.Duration {
	switch at := time.Unix(0, clock); {
	case clock == 0:
		return 0 // an older release does not tell
	case at.After(to):
		return at.Sub(to)
	case at.Before(from):
		return at.Sub(from)
	}
	return 0
}

// initTimeout is the timeout for a replica's status during ClusterInit. It is long, because the replicas have just
// started, and one that is late fails the init.
const initTimeout = 10 * time.Second

func (c *Client) askStatus(ctx context.Context, p *remote.Peer, timeout time.Duration) (*metapb.ReplicaStatus, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rep, err := c.service.AdminAt(ctx, p, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Status{Status: &metapb.Status{}}})
	return rep.GetReplica(), err
}

// ClusterInit makes a cluster of the replicas at c's addresses, and returns its id: Config.Cluster, or else a new one.
// All replicas must run and belong to no cluster. The cluster gets the newest version that all of them understand. If
// ClusterInit fails half-way, it may run again with the same addresses: replicas that were initialized keep their
// part.
func (c *Client) ClusterInit(ctx context.Context) (rfs.UUID, error) {
	return c.ClusterInitAt(ctx, placement.Newest)
}

// ClusterInitAt is ClusterInit with a highest version for the cluster. Clients and storage daemons of older releases
// can then take part until UpgradeCluster.
func (c *Client) ClusterInitAt(ctx context.Context, version placement.Version) (rfs.UUID, error) {
	birth, members, err := c.initialMembers(ctx, version)
	if err != nil {
		return rfs.UUID{}, fmt.Errorf("cluster init: %w", err)
	}
	id := attr.UUIDFrom(birth.GetCluster())
	for i, p := range c.service.Peers() {
		one := proto.CloneOf(birth)
		one.Id = members[i].ID
		if _, err := c.service.AdminAt(ctx, p, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Init{Init: one}}); err != nil {
			return rfs.UUID{}, fmt.Errorf("cluster init: replica %v: %w (mend it and run the same init again)", p.Addr, err)
		}
	}
	return id, nil
}

// initialMembers chooses the cluster's id and version, and numbers the replicas. If an earlier init failed half-way,
// it reuses that init's choices.
func (c *Client) initialMembers(ctx context.Context, version placement.Version) (birth *metapb.Init, members []attr.Member, err error) {
	var id rfs.UUID
	var now int64
	var made placement.Version // the version chosen by an earlier init
	least := placement.Newest  // the newest version that all replicas understand
	var errs []error
	for i, p := range c.service.Peers() {
		members = append(members, attr.Member{ID: uint64(i + 1), Addr: p.Addr})
		s, err := c.askStatus(ctx, p, initTimeout)
		of := attr.UUIDFrom(s.GetCluster())
		switch {
		case err != nil:
			errs = append(errs, fmt.Errorf("replica %v does not answer: %w", p.Addr, err))
			continue
		case s.GetRole() == "uninitialized":
		case s.GetApplied() > attr.InitIndex || of.IsZero():
			errs = append(errs, fmt.Errorf("replica %v belongs to cluster %v, which is made (see `rfs status`); for another one choose an empty directory: %w", p.Addr, of, rfs.ErrExist))
		case !id.IsZero() && id != of:
			errs = append(errs, fmt.Errorf("replica %v belongs to cluster %v, another to %v: %w", p.Addr, of, id, rfs.ErrExist))
		default:
			id, now, made = of, s.GetMade(), attr.VersionFrom(s.GetClusterVersion())
		}
		least = min(least, attr.VersionFrom(s.GetVersion()))
	}
	switch want := c.cfg.Cluster; {
	case id.IsZero():
		id, now = want, time.Now().UnixNano()
		if want.IsZero() {
			id = rfs.NewUUID()
		}
	case !want.IsZero() && want != id:
		errs = append(errs, fmt.Errorf("the replicas belong to cluster %v, not %v: %w", id, want, rfs.ErrExist))
	}
	if version = min(version, least); made != 0 {
		version = made
	}
	if version > least {
		errs = append(errs, fmt.Errorf("an earlier init gave the cluster version %d, and a replica understands version %d only: upgrade rfsd on its host: %w", version, least, rfs.ErrInvalid))
	}
	return &metapb.Init{Cluster: id[:], Members: attr.MembersToPB(members), Time: now, Version: uint32(version)}, members, errors.Join(errs...)
}

// Sessions returns the live sessions, sorted by ID, with what they hold in all groups.
func (c *Client) Sessions(ctx context.Context) ([]attr.SessionInfo, error) {
	all, err := c.listSessions(ctx, false)
	if err == nil && c.number == 0 && c.HasGroups() {
		err = c.addHoldings(ctx, all)
	}
	return all, err
}

func (c *Client) listSessions(ctx context.Context, fenced bool) (out []attr.SessionInfo, err error) {
	rep, err := c.service.Query(ctx, &metapb.Query{Op: &metapb.Query_ListSessions{ListSessions: &metapb.ListSessions{Fenced: fenced}}}, 64<<10)
	if err != nil {
		return nil, fmt.Errorf("list the sessions: %w", err)
	}
	c.noteGroups(rep)
	out = make([]attr.SessionInfo, 0, len(rep.GetSessions()))
	for _, s := range rep.GetSessions() {
		out = append(out, attr.SessionInfo{
			ID: rfs.SessionID(s.GetId()), Name: s.GetName(), Addr: s.GetAddr(), Silent: time.Duration(s.GetSilent()),
			Files: int(s.GetFiles()), Writing: int(s.GetWriting()), Dirs: int(s.GetDirs()), Locks: int(s.GetLocks()), Version: s.GetBuild(),
			Key: s.GetKey(),
		})
	}
	slices.SortFunc(out, func(a, b attr.SessionInfo) int { return cmp.Compare(a.ID, b.ID) })
	return out, nil
}

// Evict ends sessions as if their leases were over: their files are closed, their locks released, and their unwritten
// bytes lost. It returns when all storage daemons that are up refuse requests of these sessions.
func (c *Client) Evict(ctx context.Context, ids ...rfs.SessionID) error {
	op := &metapb.EndSession{Expired: true}
	for _, id := range ids {
		op.Sessions = append(op.Sessions, uint32(id))
	}
	if _, err := c.service.Command(ctx, &metapb.Command{Op: &metapb.Command_EndSession{EndSession: op}}); err != nil {
		return fmt.Errorf("end sessions %v: %w", ids, err)
	}
	_, err := c.listSessions(ctx, true)
	return failed(err, "sessions %v have ended, but it is not known yet that all storage targets refuse their writes", ids)
}

// RevokeKeys revokes the node keys with these names for good. Their sessions end when their leases are over.
func (c *Client) RevokeKeys(ctx context.Context, names ...string) error {
	for _, name := range names {
		if err := nodekey.CheckName(name); err != nil {
			return err
		}
	}
	op := &metapb.Command_RevokeKeys{RevokeKeys: &metapb.RevokeKeys{Names: names}}
	_, err := c.service.Command(ctx, &metapb.Command{Op: op})
	return failed(err, "revoke keys")
}

// ResetClock resets the clock of truncations to the leader's time after it has run ahead. Bytes written by the client
// with the wrong clock remain newer than all truncations until real time catches up with their tags.
func (c *Client) ResetClock(ctx context.Context) error {
	groups, err := c.everyGroup(ctx)
	if err == nil {
		err = parallel.Each(groups, len(groups), func(g *Client) error {
			_, err := g.service.Command(ctx, &metapb.Command{Op: &metapb.Command_ResetClock{ResetClock: &metapb.ResetClock{}}})
			return err
		})
	}
	return failed(err, "reset the clock of truncations")
}

// StatusOf asks the members for their status, all at once. One that does not answer within 2 s has Err set.
func (c *Client) StatusOf(ctx context.Context, ms []attr.Member) []attr.ReplicaStatus {
	out := make([]attr.ReplicaStatus, len(ms))
	_ = parallel.For(len(ms), len(ms), func(i int) error {
		p := &remote.Peer{Addr: ms[i].Addr}
		defer p.Close()
		out[i] = c.replicaStatus(ctx, p)
		return nil
	})
	return out
}

// Troubles returns why targets are down, as far as the leader has heard since its election.
func (c *Client) Troubles(ctx context.Context) (map[rfs.TargetID]string, error) {
	rep, err := c.leaderStatus(ctx)
	if err != nil {
		return nil, fmt.Errorf("why targets are down: %w", err)
	}
	out := map[rfs.TargetID]string{}
	for _, t := range rep.GetReplica().GetFailed() {
		out[attr.UUIDFrom(t.GetTarget())] = t.GetDetail()
	}
	return out, nil
}

// Versions returns the cluster's version, the newest possible version, and the members that block an upgrade.
func (c *Client) Versions(ctx context.Context) (attr.Versions, error) {
	rep, err := c.leaderStatus(ctx)
	if err != nil {
		return attr.Versions{}, fmt.Errorf("versions of the cluster: %w", err)
	}
	return attr.VersionsFromPB(rep.GetVersions()), nil
}

// UpgradeCluster raises the cluster's version to the leader's newest, and returns the result. It waits until the
// leader has heard from all members. force ignores targets that are down: their daemons cannot come back before they
// are upgraded.
func (c *Client) UpgradeCluster(ctx context.Context, force bool) (attr.Versions, error) {
	for {
		rep, err := c.admin(ctx, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Upgrade{Upgrade: &metapb.Upgrade{Force: force}}})
		v := attr.VersionsFromPB(rep.GetVersions())
		switch {
		case err == nil && v.Cluster < placement.Newest && len(v.Behind) == 0:
			err = fmt.Errorf("it has version %d, and the metadata leader knows no newer one: upgrade rfsd on its host: %w", v.Cluster, rfs.ErrUnsupported)
		case err == nil:
			c.spreadVersion(ctx)
			return v, nil
		case errors.Is(err, rfs.ErrWouldBlock) && ctx.Err() == nil:
			if pause.For(ctx, remote.LastPause); ctx.Err() == nil {
				continue
			}
		case rep.GetStatus() == uint32(wire.StatusUnknownOp):
			err = fmt.Errorf("the metadata leader has the first release of rfs: upgrade rfsd on its host: %w", err)
		}
		return v, fmt.Errorf("upgrade the cluster: %w", err)
	}
}
