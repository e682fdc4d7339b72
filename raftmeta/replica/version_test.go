package replica

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"rfs"
	"rfs/internal/simnet"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/internal/replaced"
	"rfs/raftmeta/metapb"
	"rfs/raftmeta/metatest"
	"rfs/raftmeta/session"
	"rfs/transport"
)

// keeps checks that the cluster is not upgraded, and that the answer names who keeps it back.
func keeps(t *testing.T, cl *session.Client, c *cluster, force bool, names ...string) {
	t.Helper()
	v, err := cl.UpgradeCluster(c.Ctx(), force)
	if !errors.Is(err, rfs.ErrUnsupported) || v.Cluster != placement.Version1 || v.Possible != placement.Version1 {
		t.Fatalf("upgraded to %+v, %v; want it kept back by %v", v, err, names)
	}
	for _, n := range names {
		if !strings.Contains(err.Error(), n) {
			t.Errorf("%v does not name %s", err, n)
		}
	}
	if len(v.Behind) != len(names) {
		t.Errorf("%d are behind, want %d: %+v", len(v.Behind), len(names), v.Behind)
	}
}

// A cluster of release 0.1 gets the second one, daemon by daemon, then its version.
func TestRollingUpgrade(t *testing.T) { synctest.Test(t, testRollingUpgrade) }

func testRollingUpgrade(t *testing.T) {
	newest := placement.Version1
	c := newCluster(t, 3, func(o *Options) { o.newest = newest })
	c.sync = true
	cl := c.client()
	metatest.Must[rfs.UUID](t)(cl.ClusterInit(c.Ctx()))
	old := c.aged(placement.Version1)
	metatest.Must[rfs.SessionID](t)(old.OpenSession(c.Ctx(), "oldhost", attr.Events{}))
	c.mkdir(old, "before")
	metatest.OK(t, old.RegisterNode(c.Ctx(), placement.Node{ID: rfs.UUID{9}, Name: "n9"}))
	target := placement.Target{ID: rfs.UUID{1}, Node: rfs.UUID{9}, Name: "t0", Capacity: 1 << 40}
	metatest.OK(t, old.RegisterTarget(c.Ctx(), target, true))

	newest = placement.Newest
	for i := range c.Replicas {
		c.Stop(i)
		c.Start(i, false)
		c.level(i)
	}
	metatest.Must[attr.HeartbeatReply](t)(old.Heartbeat(c.Ctx(), rfs.UUID{9}, []attr.TargetReport{{Target: target.ID}}, 0))
	c.Eventually("a leader that has heard from all", func() bool {
		return !slices.ContainsFunc(metatest.Must[attr.Versions](t)(cl.Versions(c.Ctx())).Behind, func(p attr.Participant) bool { return p.Kind == "replica" || p.Version == 0 })
	})
	keeps(t, cl, c, false, "oldhost", "n9/t0")
	if err := c.command(&metapb.Command{Op: &metapb.Command_RaiseVersion{RaiseVersion: &metapb.RaiseVersion{Version: 2}}}); !errors.Is(err, rfs.ErrPermission) {
		t.Errorf("a client raises the version: %v", err)
	}

	metatest.OK(t, cl.RegisterTarget(c.Ctx(), target, true)) // its daemon was exchanged
	keeps(t, cl, c, false, "oldhost")
	metatest.OK(t, old.CloseSession(c.Ctx()))
	fresh := c.session(attr.Events{})
	v, err := cl.UpgradeCluster(c.Ctx(), false)
	if err != nil || v.Cluster != placement.Newest || len(v.Behind) > 0 {
		t.Fatalf("upgraded to %+v, %v", v, err)
	}
	if m := metatest.Must[*placement.Map](t)(fresh.RefreshMap(c.Ctx())); !m.Has(placement.Newest) {
		t.Errorf("the map has version %d", m.Version)
	}
	if v := metatest.Must[attr.Versions](t)(cl.UpgradeCluster(c.Ctx(), false)); v.Cluster != placement.Newest {
		t.Errorf("again: %+v", v)
	}

	for what, err := range map[string]error{
		"session":   second(old.OpenSession(c.Ctx(), "oldhost", attr.Events{})),
		"node":      old.RegisterNode(c.Ctx(), placement.Node{ID: rfs.UUID{9}, Name: "n9"}),
		"target":    old.RegisterTarget(c.Ctx(), target, true),
		"heartbeat": second(old.Heartbeat(c.Ctx(), rfs.UUID{9}, []attr.TargetReport{{Target: target.ID}}, 0)),
	} {
		if !errors.Is(err, rfs.ErrPermission) || !strings.Contains(err.Error(), "upgrade rfs") {
			t.Errorf("%s of an old release: %v", what, err)
		}
	}
	newest = placement.Version1
	i := c.Add(true)
	if _, err := cl.AddMember(c.Ctx(), c.Replicas[i].Addr); !errors.Is(err, rfs.ErrPermission) {
		t.Errorf("a replica of an old release was added: %v", err)
	}
	c.mkdir(fresh, "after")
	for i := range 3 {
		c.level(i)
		c.same(i, c.Leader())
	}
}

func second[T any](_ T, err error) error { return err }

// A cluster of version 1 with members of the second release gets version 2, and the newest when they are gone.
func TestUpgradeStopsAtWhatAllUnderstand(t *testing.T) {
	synctest.Test(t, testUpgradeStopsAtWhatAllUnderstand)
}

func testUpgradeStopsAtWhatAllUnderstand(t *testing.T) {
	c := newCluster(t, 1, nil)
	cl := c.client()
	metatest.Must[rfs.UUID](t)(cl.ClusterInitAt(c.Ctx(), placement.Version1))
	old := c.aged(placement.Version2)
	metatest.Must[rfs.SessionID](t)(old.OpenSession(c.Ctx(), "oldhost", attr.Events{}))
	v, err := cl.UpgradeCluster(c.Ctx(), false)
	if err != nil || v.Cluster != placement.Version2 || v.Possible != placement.Version2 || len(v.Behind) != 1 {
		t.Fatalf("upgraded to %+v, %v; want version 2, and one client behind", v, err)
	}
	c.mkdir(old, "beside")
	if v, err = cl.UpgradeCluster(c.Ctx(), false); !errors.Is(err, rfs.ErrUnsupported) || v.Cluster != placement.Version2 || !strings.Contains(err.Error(), "oldhost") {
		t.Fatalf("upgraded to %+v, %v; want it kept back by oldhost", v, err)
	}
	metatest.OK(t, old.CloseSession(c.Ctx()))
	if v = metatest.Must[attr.Versions](t)(cl.UpgradeCluster(c.Ctx(), false)); v.Cluster != placement.Newest {
		t.Fatalf("upgraded to %+v", v)
	}
	if _, err := old.OpenSession(c.Ctx(), "oldhost", attr.Events{}); !errors.Is(err, rfs.ErrPermission) {
		t.Errorf("a session of the second release: %v", err)
	}
}

// A leader of the second release has nothing to upgrade, which is no success for today's programs.
func TestUpgradeUnderAnOldLeader(t *testing.T) { synctest.Test(t, testUpgradeUnderAnOldLeader) }

func testUpgradeUnderAnOldLeader(t *testing.T) {
	c := newCluster(t, 1, func(o *Options) { o.newest = placement.Version2 })
	cl := c.client()
	metatest.Must[rfs.UUID](t)(cl.ClusterInit(c.Ctx()))
	if v, err := cl.UpgradeCluster(c.Ctx(), false); !errors.Is(err, rfs.ErrUnsupported) || v.Cluster != placement.Version2 || !strings.Contains(err.Error(), "upgrade rfsd") {
		t.Errorf("upgraded to %+v, %v", v, err)
	}
}

// A target that is down keeps the cluster back, unless that is forced.
func TestUpgradeWithATargetDown(t *testing.T) { synctest.Test(t, testUpgradeWithATargetDown) }

func testUpgradeWithATargetDown(t *testing.T) {
	c := newCluster(t, 1, nil)
	cl := c.client()
	metatest.Must[rfs.UUID](t)(cl.ClusterInitAt(c.Ctx(), placement.Version1))
	old := c.aged(placement.Version1)
	metatest.OK(t, old.RegisterNode(c.Ctx(), placement.Node{ID: rfs.UUID{9}, Name: "n9"}))
	metatest.OK(t, old.RegisterTarget(c.Ctx(), placement.Target{ID: rfs.UUID{1}, Node: rfs.UUID{9}, Name: "t0", Capacity: 1 << 40}, true))
	keeps(t, cl, c, true, "n9/t0")
	metatest.Must[attr.HeartbeatReply](t)(old.Heartbeat(c.Ctx(), rfs.UUID{9}, []attr.TargetReport{{Target: rfs.UUID{1}, Failed: true}}, 0))
	keeps(t, cl, c, false, "n9/t0 is down")
	if v := metatest.Must[attr.Versions](t)(cl.UpgradeCluster(c.Ctx(), true)); v.Cluster != placement.Newest {
		t.Errorf("forced: %+v", v)
	}
}

// Replicas of two releases make one state of a new cluster. One that is still old when the version rises stops, and is
// whole after its upgrade.
func TestAnOldReplicaStopsAndComesBack(t *testing.T) {
	synctest.Test(t, testAnOldReplicaStopsAndComesBack)
}

func testAnOldReplicaStopsAndComesBack(t *testing.T) {
	upgraded := false
	c := newCluster(t, 3, func(o *Options) {
		if !upgraded && strings.HasSuffix(o.Addr.Address, "r2") {
			o.newest = placement.Version1
		}
	})
	c.sync = true
	metatest.Must[rfs.UUID](t)(c.client().ClusterInit(c.Ctx()))
	cl := c.session(attr.Events{})
	if v := metatest.Must[attr.Versions](t)(cl.Versions(c.Ctx())); v.Cluster != placement.Version1 {
		t.Fatalf("a new cluster with an old replica has version %d", v.Cluster)
	}
	c.mkdir(cl, "before")
	if c.Leader() == 2 { // it hands over
		c.Stop(2)
		c.Start(2, false)
	}
	for i := range c.Replicas {
		c.level(i)
		c.same(i, c.Leader())
	}
	l := c.Replicas[c.Leader()].R.lead.Load()
	_, raise := l.census()
	if rep := l.r.executeOwn(c.Ctx(), &metapb.Command{Op: &metapb.Command_RaiseVersion{RaiseVersion: raise}}); rep.GetStatus() != 0 {
		t.Fatal(rep)
	}
	r := c.Replicas[2].R
	<-r.Done()
	if err := r.Err(); !errors.Is(err, attr.ErrTooOld) || !strings.Contains(err.Error(), "upgrade rfs") || strings.Contains(err.Error(), "empty the directory") {
		t.Errorf("the old replica says %v", err)
	}
	if err := c.Replicas[2].Stop(); !errors.Is(err, attr.ErrTooOld) {
		t.Errorf("it ends with %v", err)
	}
	c.mkdir(cl, "after")
	upgraded = true
	c.Start(2, false)
	c.level(2)
	c.same(2, c.Leader())
}

// A command with a field that the cluster's version does not have never reaches the log.
func TestCommandsOfLaterVersionsAreRefused(t *testing.T) {
	synctest.Test(t, testCommandsOfLaterVersionsAreRefused)
}

func testCommandsOfLaterVersionsAreRefused(t *testing.T) {
	c := newCluster(t, 1, nil)
	cl := c.client()
	metatest.Must[rfs.UUID](t)(cl.ClusterInitAt(c.Ctx(), placement.Version1))
	c.Leader()
	r := c.Replicas[0].R
	last := r.Stats().LogLast
	batch := &metapb.Batch{Commands: []*metapb.Command{{Op: &metapb.Command_RaiseVersion{RaiseVersion: &metapb.RaiseVersion{Version: 2}}}}}
	err := c.command(&metapb.Command{Op: &metapb.Command_Batch{Batch: batch}})
	if !errors.Is(err, rfs.ErrUnsupported) || !strings.Contains(err.Error(), "rfs cluster upgrade") {
		t.Errorf("it says %v", err)
	}
	unknown := &metapb.Command{Op: &metapb.Command_RemoveNode{RemoveNode: &metapb.RemoveNode{}}}
	unknown.GetRemoveNode().ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	if err := c.command(unknown); !errors.Is(err, rfs.ErrUnsupported) {
		t.Errorf("a field that nobody knows: %v", err)
	}
	if now := r.Stats().LogLast; now != last {
		t.Errorf("the log grew from %d to %d", last, now)
	}
}

// A host whose only replica belongs to a further group keeps the version back, as any other.
func TestAnUpgradeWaitsForTheReplicasOfFurtherGroups(t *testing.T) {
	synctest.Test(t, testAnUpgradeWaitsForTheReplicasOfFurtherGroups)
}

func testAnUpgradeWaitsForTheReplicasOfFurtherGroups(t *testing.T) {
	var c *cluster
	newest := placement.Newest
	c = began(t, 1, func(o *Options) {
		if o.newest = newest; c != nil {
			o.First = c.Addrs()[:1]
		}
	})
	cl := c.client()
	metatest.Must[attr.Group](t)(cl.AddGroup(c.Ctx(), c.Replicas[0].Addr, c.Replicas[c.Add(true)].Addr, c.Replicas[c.Add(true)].Addr))
	newest++
	awaitGroup := func(what string, want ...attr.Participant) {
		t.Helper()
		c.Eventually(what, func() bool {
			behind := metatest.Must[attr.Versions](t)(cl.Versions(c.Ctx())).Behind
			return slices.Equal(slices.DeleteFunc(behind, func(p attr.Participant) bool { return p.Kind != "replica" }), want)
		})
	}
	for i := range 2 {
		c.Stop(i)
		c.Start(i, false)
	}
	awaitGroup("an old replica", attr.Participant{Kind: "replica", Name: "of group 1", Version: placement.Newest})
	if _, err := cl.UpgradeCluster(c.Ctx(), true); !errors.Is(err, rfs.ErrUnsupported) || !strings.Contains(err.Error(), "replica of group 1") {
		t.Errorf("the upgrade: %v", err)
	}
	c.Stop(2)
	awaitGroup("a replica that is down", attr.Participant{Kind: "replica", Name: "of group 1", Down: true})
	c.Start(2, false)
	awaitGroup("no old replica")
}

// An upgradable is a cluster of version 8 with today's replicas, and a session that has a file in group 1.
type upgradable struct {
	*cluster
	cl        *session.Client
	group     *Replica
	dir, file rfs.InodeID
}

func newUpgradable(t *testing.T) upgradable {
	t.Helper()
	newest := placement.Version8
	c := began(t, 1, func(o *Options) {
		o.First, o.TargetLease, o.newest = []transport.Addr{{Network: "unix", Address: "r0"}}, productionLease, newest
	})
	newest = placement.Newest
	c.Stop(0)
	c.Start(0, false)
	c.sync = true
	cl, host := c.session(attr.Events{}), c.Replicas[c.Add(true)]
	metatest.Must[attr.Group](t)(cl.AddGroup(c.Ctx(), host.Addr))
	dir := metatest.Must[attr.JobSpace](t)(cl.CreateJob(c.Ctx(), attr.JobSpec{Name: "j", Birth: attr.Birth{InGroup: true, Group: 1}}))
	file := metatest.Must[attr.Attr](t)(cl.Mknod(c.Ctx(), dir.Inode, "f", attr.MknodSpec{Mode: attr.TypeFile | 0o644}))
	return upgradable{c, cl, host.R.Guests()[1], dir.Inode, file.Inode}
}

// upgradeFirst upgrades the first group, and lets the client hear of that before group 1.
func (u upgradable) upgradeFirst() {
	u.T.Helper()
	u.Eventually("the upgrade", func() bool { return u.Replicas[0].R.lead.Load().upgrade(u.Ctx(), true).GetStatus() == 0 })
	metatest.Must[*placement.Map](u.T)(u.cl.RefreshMap(u.Ctx()))
	if v := u.group.st.Version(); v != placement.Version8 {
		u.T.Fatalf("the group has version %d already", v)
	}
}

func (u upgradable) noteLoss() error {
	_, err := u.cl.Loss(u.Ctx(), u.file, &metapb.NoteLoss{})
	return err
}

func TestAFurtherGroupServesAllThatIsNewRightAfterAnUpgrade(t *testing.T) {
	for name, request := range map[string]func(upgradable) error{
		"a field": upgradable.noteLoss,
		"a flag in an old field": func(u upgradable) error {
			return u.cl.Rename(u.Ctx(), u.dir, "f", u.dir, "g", replaced.Owed)
		},
		"a command in bytes": func(u upgradable) error {
			_, err := u.cl.KeepPacks(u.Ctx(), time.Hour, func() error { return nil })
			return err
		},
	} {
		simnet.Run(t, name, func(t *testing.T) {
			u := newUpgradable(t)
			u.upgradeFirst()
			metatest.OK(t, request(u))
		})
	}
}

func TestARequestWaitsWhileAFurtherGroupCannotFollowTheUpgrade(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgradable(t)
		u.upgradeFirst()
		u.Stop(0)
		done := make(chan error, 1)
		go func() { done <- u.noteLoss() }()
		select {
		case err := <-done:
			t.Fatalf("without the first group: %v", err)
		case <-time.After(3 * pendingAfter):
		}
		u.Start(0, false)
		metatest.OK(t, <-done)
	})
}

// The next program may have no map, and so cannot tell a group of the upgrade.
func TestAnUpgradeReturnsWhenTheFurtherGroupsHaveIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUpgradable(t)
		if err := u.noteLoss(); !errors.Is(err, rfs.ErrUnsupported) {
			t.Errorf("before the upgrade: %v", err)
		}
		metatest.Must[attr.Versions](t)(u.client().UpgradeCluster(u.Ctx(), true))
		if v := u.group.st.Version(); v != placement.Newest {
			t.Errorf("the group has version %d", v)
		}
	})
}
