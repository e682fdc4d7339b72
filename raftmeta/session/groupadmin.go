package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/internal/base/pause"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/grouppb"
	"rfs/raftmeta/internal/remote"
	"rfs/raftmeta/internal/route"
	"rfs/raftmeta/metapb"
	"rfs/transport"
)

// Groups returns the Raft groups of the metadata service by their numbers, without the removed ones. It asks only the
// first group, whose replicas it lists as far as the client knows them.
func (c *Client) Groups(ctx context.Context) ([]attr.Group, error) {
	table, err := c.groups.Refresh(ctx)
	if err != nil {
		return nil, err
	}
	all := []attr.Group{{State: attr.GroupActive}}
	for _, p := range c.groups.first.service.Peers() {
		all[0].Replicas = append(all[0].Replicas, p.Addr)
	}
	for _, g := range table.GetGroups() {
		if g.GetState() != grouppb.Group_REMOVED {
			all = append(all, groupFromPB(g))
		}
	}
	return all, nil
}

func groupFromPB(g *grouppb.Group) attr.Group {
	out := attr.Group{Number: g.GetNumber(), State: attr.GroupState(strings.ToLower(g.GetState().String())), Replicas: remote.AddrsOf(g)}
	for _, block := range g.GetBlocks() {
		out.Inodes = append(out.Inodes, rfs.InodeRange{First: rfs.InodeID(block) * route.BlockSize, End: rfs.InodeID(block+1) * route.BlockSize})
	}
	return out
}

// AddGroup makes one more Raft group, and returns when that takes directories. Its replicas run on the given hosts, of
// which the first should lead. Without hosts, AddGroup chooses as many as the first group has, and at most 3.
//
// If an earlier call has failed half-way, AddGroup finishes that group instead.
func (c *Client) AddGroup(ctx context.Context, hosts ...transport.Addr) (attr.Group, error) {
	c = c.groups.first
	leader, table, err := c.readyForGroups(ctx)
	if err != nil {
		return attr.Group{}, fmt.Errorf("add a metadata group: %w", err)
	}
	i := slices.IndexFunc(table.GetGroups(), func(g *grouppb.Group) bool { return g.GetState() == grouppb.Group_NEW })
	if i < 0 {
		if table, err = c.enterGroup(ctx, leader.Members, table, hosts); err != nil {
			return attr.Group{}, fmt.Errorf("add a metadata group: %w", err)
		}
		i = len(table.GetGroups()) - 1
	}
	g := table.GetGroups()[i]
	if err := c.startGroup(ctx, &leader, g); err != nil {
		return attr.Group{}, fmt.Errorf("start metadata group %d: %w (mend that and add again, or run `rfs meta group rm %[1]d`)", g.GetNumber(), err)
	}
	return groupFromPB(c.groups.Table().Find(g.GetNumber())), nil
}

// readyForGroups returns the first group's leader and table, if the cluster's version allows groups.
func (c *Client) readyForGroups(ctx context.Context) (leader attr.ReplicaStatus, table *grouppb.Table, err error) {
	m, err := c.RefreshMap(ctx)
	if err == nil && !m.Has(withRaftGroups) {
		err = fmt.Errorf("groups need cluster version 8: %w: see `rfs cluster upgrade`", rfs.ErrUnsupported)
	}
	if err == nil {
		leader, err = c.LeaderStatus(ctx)
	}
	if err == nil {
		table, err = c.groups.Refresh(ctx)
	}
	return leader, table, err
}

// enterGroup adds a group to the table.
func (c *Client) enterGroup(ctx context.Context, first []attr.Member, table *grouppb.Table, named []transport.Addr) (*grouppb.Table, error) {
	const usual = 3
	hosts, err := c.askHosts(ctx, named)
	if len(named) == 0 {
		hosts, _ = c.askHosts(ctx, knownHosts(first, table, c.CachedMap())) // most nodes have no role meta
		want := min(len(first), usual)
		if hosts = chooseHosts(hosts, first, table, want); len(hosts) < want {
			err = fmt.Errorf("%d hosts with the role meta answer, and a group needs %d: %w", len(hosts), want, rfs.ErrUnavailable)
		}
	} else if err == nil && len(hosts) < len(named) {
		err = fmt.Errorf("a host is named twice, and can have only one replica of a group: %w", rfs.ErrInvalid)
	}
	if err != nil {
		return nil, err
	}
	g := new(grouppb.Group)
	for _, h := range hosts {
		g.Replicas = append(g.Replicas, h.GetAddr())
	}
	return c.changeTable(ctx, &grouppb.Command{Op: &grouppb.Command_Add{Add: g}})
}

// knownHosts returns the addresses of all daemons that the cluster knows of.
func knownHosts(first []attr.Member, table *grouppb.Table, m *placement.Map) (all []transport.Addr) {
	for _, x := range first {
		all = append(all, x.Addr)
	}
	for _, g := range table.GetGroups() {
		all = append(all, remote.AddrsOf(g)...)
	}
	for _, n := range m.Nodes {
		all = append(all, n.Addr)
	}
	return distinct(all, attr.SameAddr)
}

// distinct keeps the first of all that are the same.
func distinct[T any](all []T, same func(a, b T) bool) (out []T) {
	for _, x := range all {
		if !slices.ContainsFunc(out, func(y T) bool { return same(x, y) }) {
			out = append(out, x)
		}
	}
	return out
}

// askHosts returns the status of each host that can run a replica, and why the others cannot.
func (c *Client) askHosts(ctx context.Context, addrs []transport.Addr) ([]*metapb.ReplicaStatus, error) {
	const atOnce = 64
	hosts, errs := make([]*metapb.ReplicaStatus, len(addrs)), make([]error, len(addrs))
	_ = parallel.For(len(addrs), atOnce, func(i int) error {
		p := &remote.Peer{Addr: addrs[i]}
		defer p.Close()
		switch s, err := c.askStatus(ctx, p, remote.FirstAttempt); {
		case err != nil:
			errs[i] = fmt.Errorf("%v has no role meta, or does not answer: %w", p.Addr, err)
		case s.GetAddr() == nil:
			errs[i] = fmt.Errorf("%v runs an earlier release: upgrade rfsd there: %w", p.Addr, rfs.ErrUnsupported)
		default:
			hosts[i] = s
		}
		return nil
	})
	hosts = slices.DeleteFunc(hosts, func(s *metapb.ReplicaStatus) bool { return s == nil })
	return distinct(hosts, func(a, b *metapb.ReplicaStatus) bool { return proto.Equal(a.GetAddr(), b.GetAddr()) }), errors.Join(errs...)
}

// chooseHosts returns up to n hosts whose failure domains lie far apart. Among equals it takes those with the fewest
// replicas. The one that should lead the fewest groups comes first.
func chooseHosts(hosts []*metapb.ReplicaStatus, first []attr.Member, table *grouppb.Table, n int) (chosen []*metapb.ReplicaStatus) {
	replicas, leads := map[string]int{}, map[string]int{}
	for _, m := range first {
		replicas[m.Addr.Address]++
	}
	for _, g := range table.GetGroups() {
		for _, a := range g.GetReplicas() {
			replicas[a.GetAddress()]++
		}
		leads[g.GetPreferred().GetAddress()]++
	}
	for _, h := range hosts {
		if h.GetRole() == "leader" {
			leads[h.GetAddr().GetAddress()]++
		}
	}
	closeness := func(h *metapb.ReplicaStatus) (sum int) {
		for _, other := range chosen {
			sum += sharedParts(h.GetDomain(), other.GetDomain())
		}
		return sum
	}
	for hosts = slices.Clone(hosts); len(chosen) < n && len(hosts) > 0; {
		best := slices.MinFunc(hosts, func(a, b *metapb.ReplicaStatus) int {
			x, y := a.GetAddr().GetAddress(), b.GetAddr().GetAddress()
			if len(chosen) == 0 {
				return cmp.Or(cmp.Compare(leads[x], leads[y]), cmp.Compare(replicas[x], replicas[y]))
			}
			return cmp.Or(cmp.Compare(closeness(a), closeness(b)), cmp.Compare(replicas[x], replicas[y]))
		})
		chosen = append(chosen, best)
		hosts = slices.DeleteFunc(hosts, func(h *metapb.ReplicaStatus) bool { return h == best })
	}
	return chosen
}

// sharedParts counts the outer parts that two failure domains have in common.
func sharedParts(a, b string) (n int) {
	x, y := strings.Split(a, "/"), strings.Split(b, "/")
	for n < min(len(x), len(y)) && x[n] == y[n] {
		n++
	}
	return n
}

// startGroup initializes the replicas of a new group, and waits until the first group has heard from it. Each attempt
// sends the same bytes, so that all replicas begin with one state.
func (c *Client) startGroup(ctx context.Context, first *attr.ReplicaStatus, g *grouppb.Group) error {
	own, err := c.Group(ctx, g.GetNumber())
	if err != nil {
		return err
	}
	birth := &metapb.Init{
		Cluster: first.Cluster[:], Time: first.Made, Version: uint32(placement.Version8),
		Group: grouppb.Encode(&grouppb.Self{Number: g.GetNumber(), Blocks: g.GetBlocks()[:1]}),
	}
	var members []attr.Member
	for i, a := range g.GetReplicas() {
		members = append(members, attr.Member{ID: uint64(i + 1), Addr: attr.AddrFromPB(a)})
	}
	birth.Members = attr.MembersToPB(members)
	for _, m := range members {
		one := proto.CloneOf(birth)
		one.Id = m.ID
		if err := own.initAt(ctx, m.Addr, one); err != nil {
			return fmt.Errorf("replica %v: %w", m.Addr, err)
		}
	}
	for {
		table, err := c.groups.Refresh(ctx)
		if err != nil || table.Find(g.GetNumber()).GetState() != grouppb.Group_NEW {
			return err
		}
		if !pause.For(ctx, remote.LastPause/4) {
			return fmt.Errorf("it has not reached the first group: see cluster.meta on its hosts: %w", context.Cause(ctx))
		}
	}
}

// initAt sends an Init to the replica of c's group on one host.
func (c *Client) initAt(ctx context.Context, host transport.Addr, op *metapb.Init) error {
	p := &remote.Peer{Addr: host}
	defer p.Close()
	_, err := c.service.AdminAt(ctx, p, &metapb.AdminRequest{Kind: &metapb.AdminRequest_Init{Init: op}})
	return err
}

// DrainGroup keeps new directories out of a group or, with undo, lets them in again. The group closes once its
// directories have been removed.
func (c *Client) DrainGroup(ctx context.Context, number uint32, undo bool) error {
	_, err := c.changeTable(ctx, &grouppb.Command{Op: &grouppb.Command_Drain{Drain: &grouppb.Drain{Group: number, Undo: undo}}})
	return failed(err, "drain metadata group %d", number)
}

// RemoveGroup removes a group that has closed, or has never run. Its hosts then delete its replicas.
func (c *Client) RemoveGroup(ctx context.Context, number uint32) error {
	_, err := c.changeTable(ctx, &grouppb.Command{Op: &grouppb.Command_Remove{Remove: number}})
	return failed(err, "remove metadata group %d", number)
}

// RemoveLostGroup removes a group with all its files, which no longer have any names. It refuses while a host answers
// with a store of the group, or the group reports to the first one. A check of the cluster (package fsck) then repairs
// the borders, and deletes the files' data.
func (c *Client) RemoveLostGroup(ctx context.Context, number uint32) error {
	err := c.isLost(ctx, number)
	if err == nil {
		_, err = c.changeTable(ctx, &grouppb.Command{Op: &grouppb.Command_RemoveLost{RemoveLost: number}})
	}
	return failed(err, "remove metadata group %d", number)
}

// isLost returns an error if a host answers with a store of a further group.
func (c *Client) isLost(ctx context.Context, number uint32) error {
	table, err := c.groups.Refresh(ctx)
	if err != nil {
		return err
	}
	own, err := c.Group(ctx, number)
	if err != nil {
		return err
	}
	var members []attr.Member
	for _, a := range remote.AddrsOf(table.Find(number)) {
		members = append(members, attr.Member{Addr: a})
	}
	for i, s := range own.StatusOf(ctx, members) {
		if s.Err == nil && s.ID != 0 {
			return fmt.Errorf("it is not lost, since %s has a replica: drain the group, or see `rfsd cluster recover --group %d`: %w", members[i].Addr.Address, number, rfs.ErrInvalid)
		} else if remote.IsAnswer(s.Err) && errors.Is(s.Err, rfs.ErrUnavailable) { // its disk may only be full or read-only
			return fmt.Errorf("it may not be lost, since %s has a store that does not open (%s): mend that, or move the store away: %w", members[i].Addr.Address, s.Error, rfs.ErrInvalid)
		}
	}
	return context.Cause(ctx)
}

// RemovedGroups returns the groups that were removed, as of the last call of Groups. No file has their inode numbers
// any more.
func (c *Client) RemovedGroups() (all []attr.Group) {
	for _, g := range c.groups.Table().GetGroups() {
		if g.GetState() == grouppb.Group_REMOVED {
			all = append(all, groupFromPB(g))
		}
	}
	return all
}

func (c *Client) changeTable(ctx context.Context, cmd *grouppb.Command) (*grouppb.Table, error) {
	table := new(grouppb.Table)
	rep, err := c.groups.first.service.Command(ctx, cmd.Wrap())
	if err != nil {
		return nil, err
	}
	return table, proto.Unmarshal(rep.GetGroup(), table)
}
