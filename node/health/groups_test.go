package health

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

func hostAt(name string) transport.Addr {
	return transport.Addr{Network: "tcp", Address: name + ":7440"}
}

// groupOf returns a group with a replica on each of the hosts a, b and c. The role "down" does not answer.
func groupOf(number uint32, roles ...string) Group {
	g := Group{Number: number, State: attr.GroupActive}
	var members []attr.Member
	for i := range roles {
		members = append(members, attr.Member{ID: uint64(i + 1), Addr: hostAt(string(rune('a' + i)))})
	}
	for i, role := range roles {
		r := attr.ReplicaStatus{Addr: members[i].Addr}
		switch role {
		case "down":
			r.Err = errors.New("refused")
		case "uninitialized":
			r.Role = role
		default:
			r.Role, r.ID, r.Members = role, members[i].ID, members
		}
		g.Replicas = append(g.Replicas, r)
	}
	return g
}

func TestProblemsOfGroups(t *testing.T) {
	stuck, full := groupOf(3, "candidate", "down", "down"), groupOf(2, "leader", "follower", "down")
	stuck.Directories, stuck.MoreDirectories = []string{"/jobs/7"}, 2
	full.Replicas[0].FullQuotas = []attr.Account{{Dir: 9, Limit: attr.Quota{Files: 2}, Used: attr.Quota{Files: 2}}}
	p := Picture{Leads: true, Paths: map[rfs.InodeID]string{9: "/jobs/8"}, Groups: []Group{groupOf(1, "leader", "uninitialized", "down"), full, stuck}}
	var said []string
	for _, x := range Find(&p) {
		said = append(said, x.Name+": "+x.String())
	}
	for _, want := range []string{
		"group_no_leader: no replica of metadata group 3 leads, and its directories wait: /jobs/7 and 2 more",
		"group_replica_down: in groups 1, 2, 3, metadata replica c:7440 does not answer",
		"group_replica_down: in group 3, metadata replica b:7440",
		"`rfs meta remove --group 1 2 && rfs meta add --group 1 b:7440`",
		"quota of /jobs/8",
	} {
		if !slices.ContainsFunc(said, func(s string) bool { return strings.Contains(s, want) }) || len(said) != 5 {
			t.Fatalf("want %q as one of five in:\n%s", want, strings.Join(said, "\n"))
		}
	}
	if full.Outlives(hostAt("a")) || !full.Outlives(hostAt("c")) {
		t.Error("a group with one replica down needs both others")
	}
}

// A daemon may have replicas of further groups without being a member of the first.
func TestAHostOfFurtherGroupsIsHealthy(t *testing.T) {
	first, further := groupOf(0, "uninitialized"), groupOf(1, "follower")
	further.State, further.Replicas[0].Leader = "", 2
	p := Picture{Replicas: first.Replicas, Groups: []Group{further}, Own: &Daemon{Node: placement.Node{Addr: hostAt("a")}}}
	if found := Find(&p); len(found) > 0 {
		t.Errorf("problems: %v", found)
	}
}

func TestThePageIsCriticalForASilentGroup(t *testing.T) {
	p, g := Picture{Own: &Daemon{}}, groupOf(1, "down")
	if found := p.leaderlessGroup(&g); len(found) != 1 || found[0].Severity != Critical {
		t.Errorf("problems: %v", found)
	}
}
