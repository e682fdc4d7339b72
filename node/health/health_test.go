package health

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

// cluster returns a healthy picture of four nodes with two targets each, and a pool of ec:2+1.
func cluster(t *testing.T) *Picture {
	t.Helper()
	m := &placement.Map{Version: placement.Newest, Epoch: 1}
	id := func(b byte) (u rfs.UUID) { u[0] = b; return u }
	for n := range byte(4) {
		name := "node" + string('1'+n)
		m.Nodes = append(m.Nodes, placement.Node{ID: id(0x10 + n), Name: name, Domain: name, Addr: transport.Addr{Network: "tcp", Address: name + ":7440"}})
		for d := range byte(2) {
			m.Targets = append(m.Targets, placement.Target{ID: id(0xa0 + 2*n + d), Node: id(0x10 + n), Name: "nvme" + string('0'+d), Capacity: 1000, Used: 100, State: placement.Up})
		}
	}
	m.Index()
	slots, err := placement.Assign(m, 1, placement.Scheme{K: 2, M: 1}, 16)
	if err != nil {
		t.Fatal(err)
	}
	m.Pools = []placement.Pool{{ID: 1, Name: "default", Scheme: placement.Scheme{K: 2, M: 1}, Slots: slots}}
	var rs []attr.ReplicaStatus
	var members []attr.Member
	for i := range 3 {
		members = append(members, attr.Member{ID: uint64(i + 1), Addr: m.Nodes[i].Addr})
		rs = append(rs, attr.ReplicaStatus{ID: uint64(i + 1), Addr: m.Nodes[i].Addr, Role: "follower", Leader: 1})
	}
	rs[0].Role, rs[0].Members = "leader", members
	return &Picture{Now: time.Unix(1e9, 0), Map: m, Replicas: rs, Leads: true, Versions: attr.Versions{Cluster: 2, Possible: 2}}
}

func TestFind(t *testing.T) {
	down := func(p *Picture, targets ...int) {
		for _, i := range targets {
			p.Map.Targets[i].State, p.Map.Targets[i].DownSince = placement.Down, p.Now.Add(-time.Hour).UnixNano()
		}
	}
	for _, c := range []struct {
		what   string
		breaks func(p *Picture)
		want   []string // severity name subject: command
	}{
		{"nothing", func(*Picture) {}, nil},
		{"a disk", func(p *Picture) {
			down(p, 0)
			p.Down = map[rfs.TargetID]string{p.Map.Targets[0].ID: "its disk is dead"}
		}, []string{
			"critical slots_at_risk default: rfs target ls",
			"warning target_down node1/nvme0: ssh node1 journalctl -u rfsd -n 50"}},
		{"a node whose daemon makes new indexes", func(p *Picture) {
			down(p, 2, 3)
			p.Down = map[rfs.TargetID]string{p.Map.Targets[2].ID: NewIndex + ": 42% done", p.Map.Targets[3].ID: NewIndex + ": 0% done"}
		}, []string{
			"critical slots_at_risk default: rfs target ls",
			"warning target_down node2/nvme0: rfs target ls",
			"warning target_down node2/nvme1: rfs target ls"}},
		{"a node that makes a new index, and one that is off", func(p *Picture) {
			down(p, 2, 4, 5)
			p.Down = map[rfs.TargetID]string{p.Map.Targets[2].ID: NewIndex + ": 42% done"}
		}, []string{
			"critical slots_blocked default: ssh node3 systemctl start rfsd",
			"critical slots_unreadable default: ssh node3 systemctl start rfsd",
			"critical slots_waiting default: ssh node3 systemctl start rfsd",
			"critical slots_at_risk default: ssh node3 systemctl start rfsd",
			"warning target_down node2/nvme0: rfs target ls",
			"warning node_down node3: ssh node3 systemctl start rfsd"}},
		{"a node that was switched off while it made new indexes", func(p *Picture) {
			down(p, 2, 3)
			p.Down = map[rfs.TargetID]string{p.Map.Targets[2].ID: NewIndex + ": 42% done", p.Map.Targets[3].ID: ""}
			p.Cut = map[rfs.NodeID]string{p.Map.Nodes[1].ID: "no route to host"}
		}, []string{
			"critical slots_at_risk default: ssh node2 systemctl start rfsd",
			"warning node_down node2: ssh node2 systemctl start rfsd"}},
		{"a node", func(p *Picture) { down(p, 2, 3) }, []string{
			"critical slots_at_risk default: ssh node2 systemctl start rfsd",
			"warning node_down node2: ssh node2 systemctl start rfsd"}},
		{"a node in maintenance", func(p *Picture) {
			down(p, 2, 3)
			p.Map.Nodes[1].Maintenance = p.Now.Add(10 * time.Minute).UnixNano()
		}, []string{
			"critical slots_at_risk default: ssh node2 systemctl start rfsd",
			"warning maintenance_ends node2: rfs node maintenance --for 1h node2",
			"info node_down node2: rfs node maintenance --end node2"}},
		{"most nodes", func(p *Picture) { down(p, 0, 1, 2, 3, 4, 5) }, []string{
			"critical slots_blocked default: ssh node1 systemctl start rfsd",
			"critical slots_unreadable default: ssh node1 systemctl start rfsd",
			"critical slots_waiting default: ssh node1 systemctl start rfsd",
			"warning node_down node1: ssh node1 systemctl start rfsd",
			"warning node_down node2: ssh node2 systemctl start rfsd",
			"warning node_down node3: ssh node3 systemctl start rfsd"}},
		{"a disk and its replacement of one name", func(p *Picture) {
			p.Map.Targets = append(p.Map.Targets, placement.Target{ID: rfs.UUID{0xff}, Node: p.Map.Nodes[0].ID, Name: "nvme0", State: placement.Down})
			p.Map.Index()
		}, []string{"info target_empty node1/nvme0#ff000000: rfs target rm node1/nvme0#ff000000"}},
		{"a lost disk that may have the last copies", func(p *Picture) {
			lost := placement.Target{ID: rfs.UUID{0xff}, Node: p.Map.Nodes[0].ID, Name: "old", State: placement.Down, Lost: true}
			p.Map.Targets, p.Map.Pools[0].Slots[0].Forfeited = append(p.Map.Targets, lost), true
			p.Map.Index()
		}, []string{"critical data_lost default: rfs fsck", "info target_empty node1/old: rfs fsck --repair"}},
		{"full disks", func(p *Picture) { p.Map.Targets[1].Used, p.Map.Targets[2].Used = 870, 995 }, []string{
			"critical target_full node2/nvme0: rfs target ls",
			"warning target_nearly_full node1/nvme1: rfs target ls"}},
		{"a loss whose files are dealt with", func(p *Picture) {
			p.Map.Pools[0].Slots[0].Forfeited, p.Replicas[0].Census = true, &metapb.Census{Forfeit: 1}
		}, []string{"info loss_unaccepted cluster: rfs fsck --accept-loss"}},
		{"a slot that went on without a lost target", func(p *Picture) { p.Map.Pools[0].Slots[0].Forfeited = true }, []string{
			"critical data_lost default: rfs fsck"}},
		{"a firewall", func(p *Picture) { p.Cut = map[rfs.NodeID]string{p.Map.Nodes[3].ID: "timeout"} }, []string{
			"warning node_unreachable node4: ssh node4 systemctl status rfsd"}},
		{"a node in maintenance that has just stopped", func(p *Picture) {
			p.Cut = map[rfs.NodeID]string{p.Map.Nodes[3].ID: "connection refused"}
			p.Map.Nodes[3].Maintenance = p.Now.Add(time.Hour).UnixNano()
		}, []string{"info node_unreachable node4: rfs node maintenance --end node4"}},
		{"no leader", func(p *Picture) {
			*p = Picture{Now: p.Now, Replicas: p.Replicas}
			p.Replicas[0].Err, p.Replicas[1].Err = errors.New("connection refused"), errors.New("connection refused")
		}, []string{
			"critical no_leader metadata: ssh node1 systemctl start rfsd",
			"warning replica_down node1:7440: ssh node1 systemctl status rfsd",
			"warning replica_down node2:7440: ssh node2 systemctl status rfsd"}},
		{"replicas that only the leader sees", func(p *Picture) {
			p.Replicas = p.Replicas[:1]
			p.Replicas[0].Commit = 50_000
			p.Replicas[0].Progress = []attr.Progress{{ID: 1, Match: 50_000, Active: true}, {ID: 2, Match: 50_000}, {ID: 3, Match: 7, Active: true}}
		}, []string{
			"warning replica_down node2:7440: ssh node2 systemctl status rfsd",
			"warning replica_behind node3:7440: ssh node3 journalctl -u rfsd -n 50"}},
		{"a replica without its disk, as the leader sees it", func(p *Picture) {
			p.Replicas = p.Replicas[:1]
			p.Replicas[0].Progress = []attr.Progress{{ID: 1, Active: true}, {ID: 2, Active: true, Refuses: "it has lost its store"}}
		}, []string{"warning replica_fault node2:7440: rfs status"}},
		{"a replica without its disk, and one whose disk is full", func(p *Picture) {
			p.Replicas[1].Wrong, p.Replicas[1].Faults = []string{"it has lost its store"}, []attr.Fault{attr.FaultLost}
			p.Replicas[2].Wrong, p.Replicas[2].Faults = []string{"no space"}, []attr.Fault{attr.FaultSpace}
		}, []string{
			"warning replica_fault node2:7440: rfs meta remove 2 && rfs meta add node2:7440",
			"warning replica_fault node3:7440: ssh node3 df -h"}},
		{"a replica without its disk, as its own daemon sees it", func(p *Picture) {
			p.Replicas = []attr.ReplicaStatus{{Addr: p.Replicas[1].Addr, Role: "uninitialized", Wrong: []string{"it has lost its store"}, Faults: []attr.Fault{attr.FaultLost}}}
		}, []string{"warning replica_fault node2:7440: rfs status"}},
		{"a replica of an older release with a fault", func(p *Picture) { p.Replicas[1].Wrong = []string{"no space"} }, []string{
			"warning replica_fault node2:7440: ssh node2 journalctl -u rfsd -n 50"}},
		{"a replica's clock", func(p *Picture) { p.Replicas[1].Skew = -time.Hour }, []string{"warning replica_fault node2:7440: ssh node2 chronyc tracking"}},
		{"a late scrub, and a bad block", func(p *Picture) {
			p.Scrubs = map[rfs.TargetID]wire.ScrubReply{p.Map.Targets[4].ID: {Late: true, Pass: wire.ScrubPass{Begun: p.Now.Add(-time.Hour)}, Found: []wire.ScrubFinding{{Key: rfs.ShardKey{Inode: 7}}, {Repaired: true}}}}
			p.Paths = map[rfs.InodeID]string{7: "/jobs/1"}
		}, []string{
			"critical data_damaged node3/nvme0: rfs target scrub --wait node3/nvme0",
			"warning scrub_late node3/nvme0: rfs target scrub node3/nvme0"}},
		{"an upgrade", func(p *Picture) { p.Versions.Cluster = 1 }, []string{"warning upgrade_unfinished cluster: rfs cluster upgrade"}},
		{"two nodes for three shards", func(p *Picture) {
			for i := range p.Map.Nodes {
				p.Map.Nodes[i].Domain = "one"
			}
		}, []string{"warning pool_needs_nodes default: rfs target ls"}},
		{"a rebuild without a place", func(p *Picture) { p.Replicas[0].Rebuild.Stuck = 3 }, []string{"warning rebuild_stuck cluster: rfs target ls"}},
		{"a drain without a place", func(p *Picture) { p.Replicas[0].Balance.Stuck = 3 }, []string{"warning drain_stuck cluster: rfs target ls"}},
		{"a client that hangs", func(p *Picture) {
			p.Replicas[0].HoldUps = []attr.HoldUp{{Session: 42, Client: "node17:4711", Inode: 7, Waited: time.Minute, Recalls: 3}}
		}, []string{"warning client_holds_up node17:4711: ssh node17 ps -o user,lstart,args -p 4711"}},
		{"a space that ends", func(p *Picture) {
			p.Replicas[0].EndingJobs = []attr.JobSpace{{Name: "4711", Expires: new(p.Now.Add(time.Hour)), Mounts: 1}}
		}, []string{"info job_ends 4711: rfs job extend 4711 --ttl 1d"}},
		{"quotas that are nearly full", func(p *Picture) {
			p.Paths = map[rfs.InodeID]string{7: "/data of all"}
			p.Replicas[0].FullQuotas = []attr.Account{
				{Dir: 7, Limit: attr.Quota{Bytes: 100}, Used: attr.Quota{Bytes: 95, Files: 2}}, {Dir: attr.UserAccount(8), Limit: attr.Quota{Files: 10}, Used: attr.Quota{Files: 10}},
			}
		}, []string{"info quota_nearly_full /data of all: rfs quota ls '/data of all'", "info quota_nearly_full user 8: rfs quota ls --user 8"}},
		{"no pool", func(p *Picture) { p.Map.Pools = nil }, []string{"warning no_pool cluster: rfs pool create default ec:4+2"}},
	} {
		p := cluster(t)
		c.breaks(p)
		var have []string
		for _, x := range Find(p) {
			have = append(have, strings.Join([]string{string(x.Severity), x.Name, x.Subject + ":", x.Command}, " "))
			if x.Text == "" || x.Remedy == "" || strings.Contains(x.String(), "\n") {
				t.Errorf("%s: a problem without text or remedy, or of several lines: %+v", c.what, x)
			}
		}
		if !slices.Equal(have, c.want) {
			t.Errorf("%s:\n%s\nwant\n%s", c.what, strings.Join(have, "\n"), strings.Join(c.want, "\n"))
		}
	}
}

// Slots whose members are all up wait for those that are syncing: there is nothing to start.
func TestSyncingSlots(t *testing.T) {
	p := cluster(t)
	s := &p.Map.Pools[0].Slots[0]
	s.Syncing.Add(1)
	var have []string
	for _, x := range Find(p) {
		have = append(have, x.Name+": "+x.Remedy)
	}
	want := []string{"slots_at_risk: wait until the targets that are syncing have compared their data", "target_syncing: wait; the number falls by itself"}
	if !slices.Equal(have, want) {
		t.Errorf("%q, want %q", have, want)
	}
}
