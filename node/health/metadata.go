package health

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"

	"rfs"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func hostOf(r *attr.ReplicaStatus) string {
	host, _, err := net.SplitHostPort(r.Addr.Address)
	if err != nil {
		return r.Addr.Address // a Unix socket
	}
	return host
}

// nodeOf returns the node that the replica is on, as far as it is known.
func (p *Picture) nodeOf(r *attr.ReplicaStatus) rfs.NodeID {
	if p.Own != nil && attr.SameAddr(p.Own.Node.Addr, r.Addr) {
		return p.Own.Node.ID
	}
	return rfs.NodeID{}
}

// leaderless reports that the metadata service has no leader. All other information may be stale in that case.
func leaderless(p *Picture) []Problem {
	if p.Leads || len(p.Replicas) == 0 {
		return nil
	}
	x := Problem{Severity: Critical, Name: "no_leader", Subject: "metadata",
		Text:   "no metadata replica leads, and the file system waits",
		Remedy: "start a majority of the replicas, or repair the network between them"}
	for i := range p.Replicas {
		r := &p.Replicas[i]
		switch {
		case r.Role == "removed" && p.Own != nil && p.hostsGroups(r):
			return nil // it hears of no leader any more
		case r.Role == "uninitialized":
			return nil // the function replicas reports this case
		case r.Err != nil && x.Command == "" && p.Own == nil:
			x.Command = on(hostOf(r), "systemctl start rfsd")
		}
	}
	x.Command = cmp.Or(x.Command, "rfs status")
	if p.Own != nil {
		x.Node, x.Stops = p.Own.Node.ID, true
	}
	return []Problem{x}
}

// replicas reports the problems of individual metadata replicas.
func replicas(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		r := &p.Replicas[i]
		x := Problem{Severity: Warning, Subject: r.Addr.Address, Node: p.nodeOf(r), Stops: true}
		switch {
		case r.Err != nil:
			x.Name, x.Text = "replica_down", fmt.Sprintf("metadata replica %s does not answer: %v", r.Addr.Address, r.Err)
			x.Remedy, x.Command = "see whether rfsd runs there", on(hostOf(r), "systemctl status rfsd")
			out = append(out, x)
		case r.Role != "uninitialized" || len(r.Wrong) > 0:
		case p.group != 0 && p.numberOf(r) != 0:
			x.Name, x.Text = "replica_fault", fmt.Sprintf("metadata replica %s has no store", r.Addr.Address)
			p.mend(&x, r, attr.FaultLost)
			out = append(out, x)
		case p.group == 0 && (!p.hostsGroups(r) || p.numberOf(r) != 0):
			x.Name, x.Text = "replica_unused", fmt.Sprintf("metadata replica %s belongs to no cluster yet", r.Addr.Address)
			x.Remedy, x.Command = "make a cluster with `rfsd cluster init`, or add the replica to one", "rfs meta add "+Quote(r.Addr.Address)
			out = append(out, x)
		}
		for j, wrong := range r.Wrong {
			if j < len(r.Faults) && r.Faults[j] == attr.FaultRemoved && (p.group != 0 || p.hostsGroups(r)) {
				continue // the daemon is still needed, or deletes this store by itself
			}
			x.Severity, x.Stops, x.Text = Warning, true, fmt.Sprintf("metadata replica %s: %s", r.Addr.Address, wrong)
			x.Name, x.Remedy, x.Command = "replica_fault", "see the log of its node", on(hostOf(r), "journalctl -u rfsd -n 50")
			if j < len(r.Faults) {
				p.mend(&x, r, r.Faults[j])
			}
			out = append(out, x)
		}
		out = slices.Concat(out, p.followers(r), p.slowReplica(r))
	}
	return out
}

// mend sets the remedy and the command for a replica's fault.
func (p *Picture) mend(x *Problem, r *attr.ReplicaStatus, f attr.Fault) {
	switch f {
	case attr.FaultLost:
		x.Remedy = "remove it, and add it again under a new number"
		x.Command = "rfs status" // gets the replica's ID from the leader; the replica itself has lost it
		if id := p.numberOf(r); id != 0 {
			flag := strings.TrimPrefix(attr.GroupFlag(p.group)+" ", " ")
			x.Command = fmt.Sprintf("rfs meta remove %s%d && rfs meta add %[1]s%[3]s", flag, id, Quote(r.Addr.Address))
		}
	case attr.FaultRemoved:
		x.Remedy, x.Command = "stop its rfsd, or take the role meta from it", on(hostOf(r), "systemctl stop rfsd")
	case attr.FaultStopped:
		x.Remedy, x.Command = "repair the disk, then restart rfsd", on(hostOf(r), "systemctl restart rfsd")
	case attr.FaultDamaged:
		x.Remedy = "start the other replicas, from which it heals by itself, and check its disk"
	case attr.FaultDiverged:
		x.Severity, x.Remedy = Critical, "keep all stores, and choose one as the runbook of the metadata service says"
	case attr.FaultClock:
		x.Remedy, x.Command = "correct the clock of the client, then reset the clock of truncations", "rfs meta reset-clock"
	case attr.FaultUnreachable:
		x.Remedy, x.Stops = "repair the network between them, choose a leader with `rfs meta lead`, or drain these hosts", false
	case attr.FaultGaveWay:
		x.Severity, x.Remedy, x.Stops = Info, "check the links and disks of these hosts", false
	case attr.FaultSpace:
		x.Remedy, x.Command = "see what fills the disk", on(hostOf(r), "df -h")
	}
}

// numberOf returns the ID under which the replica's address is a member of the Raft group. It falls back to the ID
// that the replica reports, which may be 0.
func (p *Picture) numberOf(r *attr.ReplicaStatus) uint64 {
	for _, l := range p.Replicas {
		for _, m := range l.Members {
			if attr.SameAddr(m.Addr, r.Addr) {
				return m.ID
			}
		}
	}
	return r.ID
}

// maxSkew is how far the clocks of two machines may differ without a report.
const maxSkew = 2 * time.Second

// clocks reports the replicas whose clocks differ from this machine's.
func clocks(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		if r := &p.Replicas[i]; r.Skew.Abs() > maxSkew {
			out = append(out, Problem{Severity: Warning, Name: "replica_fault", Subject: r.Addr.Address, Node: p.nodeOf(r),
				Text:   fmt.Sprintf("the clocks of this host and of metadata replica %s differ by %v", r.Addr.Address, r.Skew.Abs().Round(time.Second)),
				Remedy: "set the wrong one, and keep both right with chrony or NTP", Command: on(hostOf(r), "chronyc tracking")})
		}
	}
	return out
}

// farBehind is the number of log entries by which a replica may be behind the leader.
const farBehind = 10_000

// followers reports the problems of other replicas that only the leader can see.
func (p *Picture) followers(leader *attr.ReplicaStatus) (out []Problem) {
	for _, x := range leader.Progress {
		i := slices.IndexFunc(leader.Members, func(m attr.Member) bool { return m.ID == x.ID })
		if i < 0 || x.ID == leader.ID {
			continue
		}
		r := &attr.ReplicaStatus{Addr: leader.Members[i].Addr}
		asked := slices.ContainsFunc(p.Replicas, func(other attr.ReplicaStatus) bool { return attr.SameAddr(other.Addr, r.Addr) })
		switch {
		case !x.Active && !asked:
			out = append(out, Problem{Severity: Warning, Name: "replica_down", Subject: r.Addr.Address,
				Text:   fmt.Sprintf("metadata replica %s does not answer the leader", r.Addr.Address),
				Remedy: "see whether rfsd runs there", Command: on(hostOf(r), "systemctl status rfsd")})
		case x.Active && x.Refuses != "" && (!asked || x.State == "StateStuck" && !p.showsFault(r)):
			out = append(out, Problem{Severity: Warning, Name: "replica_fault", Subject: r.Addr.Address,
				Text:   fmt.Sprintf("metadata replica %s takes no part: %s", r.Addr.Address, x.Refuses),
				Remedy: "see what it says", Command: "rfs status"})
		case x.State == "StateStuck" && !p.showsFault(r):
			out = append(out, Problem{Severity: Warning, Name: "replica_behind", Subject: r.Addr.Address,
				Text: fmt.Sprintf("metadata replica %s is stuck: it is at entry %d, and the leader at %d",
					r.Addr.Address, x.Match, leader.Commit),
				Remedy:  "see whether its disk hangs, and whether the leader reaches it",
				Command: on(hostOf(r), "journalctl -u rfsd -n 50")})
		case x.Active && x.Match+farBehind < leader.Commit:
			out = append(out, Problem{Severity: Warning, Name: "replica_behind", Subject: r.Addr.Address,
				Text:   fmt.Sprintf("metadata replica %s is %d entries behind the leader", r.Addr.Address, leader.Commit-x.Match),
				Remedy: "see whether its disk or network is slow", Command: on(hostOf(r), "journalctl -u rfsd -n 50")})
		}
	}
	return out
}

// showsFault reports whether the replica at r's address was asked, and its answer already makes a problem.
func (p *Picture) showsFault(r *attr.ReplicaStatus) bool {
	return slices.ContainsFunc(p.Replicas, func(other attr.ReplicaStatus) bool {
		return attr.SameAddr(other.Addr, r.Addr) && (!other.TakesPart() || len(other.Wrong) > 0)
	})
}

// ownDaemon reports the problems of this daemon as a member of the cluster.
func ownDaemon(p *Picture) (out []Problem) {
	if p.Own == nil {
		return nil
	}
	n := &p.Own.Node
	if p.Own.Advertise != nil {
		out = append(out, Problem{Severity: Warning, Name: "address_wrong", Subject: n.Name, Node: n.ID, Stops: true,
			Text: p.Own.Advertise.Error(), Remedy: "check the daemon's configuration", Command: on(n.Name, "rfsd config check")})
	}
	if !p.Own.Refuses.IsZero() && p.Leads {
		out = append(out, Problem{Severity: Critical, Name: "metadata_silent", Subject: n.Name, Node: n.ID, Stops: true, Since: &p.Own.Refuses,
			Text:   fmt.Sprintf("the targets of node %s refuse requests, because the metadata service does not answer the node", n.Name),
			Remedy: "see which metadata replicas run, and whether this node reaches them", Command: "rfs status"})
	}
	if p.Own.Storage && p.Map == nil {
		out = append(out, Problem{Severity: Critical, Name: "no_map", Subject: n.Name, Node: n.ID, Stops: true,
			Text:   fmt.Sprintf("storage: the metadata service does not answer node %s yet", n.Name),
			Remedy: "see which metadata replicas run", Command: "rfs status"})
	}
	return out
}

// upgrade reports an unfinished upgrade. Until its last step is done, new features stay off, such as the rebuild of
// lost targets.
func upgrade(p *Picture) []Problem {
	v := &p.Versions
	x := Problem{Severity: Warning, Name: "upgrade_unfinished", Subject: "cluster"}
	old := slices.DeleteFunc(slices.Clone(v.Behind), func(b attr.Participant) bool { return b.Version == 0 && !b.Down })
	switch {
	case v.Possible > v.Cluster:
		x.Text = fmt.Sprintf("the cluster still behaves as version %d, though all machines understand version %d", v.Cluster, v.Possible)
		x.Remedy, x.Command = "finish the upgrade", "rfs cluster upgrade"
	case len(old) > 0:
		var names []string
		for _, b := range old {
			names = append(names, b.Kind+" "+b.Name)
		}
		x.Severity, x.Text = Info, fmt.Sprintf("the upgrade of the cluster is not finished: %s are on an older release", firstFew(names, 3))
		x.Remedy, x.Command = "upgrade them; this command lists all, and finishes the upgrade when there are none", "rfs cluster upgrade"
	default:
		return nil
	}
	return []Problem{x}
}

// domainOf returns the failure domain of a target's node.
func domainOf(m *placement.Map, id rfs.TargetID) string {
	n := m.NodeOf(id)
	if n == nil {
		return id.String()
	}
	if n.Domain == "" {
		return n.ID.String()
	}
	return n.Domain
}
