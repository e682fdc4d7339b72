package health

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"rfs/internal/observe/lag"
	"rfs/raftmeta/attr"
)

// lags reports the links and disks for which clients wait.
func lags(p *Picture) (out []Problem) {
	for i := range p.Replicas {
		var all []lag.Finding
		_ = json.Unmarshal(p.Replicas[i].Lags, &all) // most replicas send none
		for _, f := range all {
			if len(f.Hosts) > 0 {
				x := p.lagOf(&f)
				x.Since = new(p.Now.Add(-f.Lasted).Round(time.Second))
				out = append(out, x)
			}
		}
	}
	return out
}

func (p *Picture) lagOf(f *lag.Finding) Problem {
	hosts, server := firstFew(f.Hosts, lag.Several), p.nodeName(f.Node)
	x := Problem{Severity: Warning, Subject: server, Command: on(f.Hosts[0], "rfs doctor")}
	what := "node " + server
	if f.Node.IsZero() {
		x.Subject, what = "cluster", "all servers"
	} else if len(f.Targets) == 1 {
		what = "target " + p.names[f.Targets[0]]
	}
	x.Text = fmt.Sprintf("requests from %s wait up to %v for %s", hosts, f.Wait.Round(time.Millisecond), what)
	if f.Usual > 0 && !f.Node.IsZero() {
		x.Text += fmt.Sprintf(", and %v for others", f.Usual.Round(10*time.Microsecond))
	}
	switch {
	case f.Rail != "":
		x.Name, x.Text = "rail_slow", fmt.Sprintf("requests from %s to node %s avoid a slow rail: %s", hosts, server, f.Rail)
		x.Remedy = "check the ports and cables of that rail; it is used again within a minute"
	case f.Servers && f.Usual == 0:
		x.Name, x.Text = "servers_cut", fmt.Sprintf("node %s has not answered %s for %v", server, hosts, f.Wait.Round(time.Second))
		x.Remedy = "check the cables and routes between them, since rebuilds and some reads wait; if both ends stay up, stop rfsd at one"
	case f.Servers && !f.Busy:
		x.Name, x.Text = "path_slow", fmt.Sprintf("a transfer from %s to node %s takes %v or more, and %v to others",
			hosts, server, f.Wait.Round(time.Millisecond), f.Usual.Round(10*time.Microsecond))
		x.Remedy = "check the cables, routes and MTUs between them, since rebuilds crawl; if this lasts, stop rfsd at one end"
	case f.Why != "" && !f.Servers:
		x.Name, x.Text, x.Command = "server_slow", x.Text+": "+f.Why, on(server, "rfs doctor")
		x.Remedy = "repair it, or drain its targets; they stay up, because slots would lose their last protection"
	case f.Busy:
		x.Severity, x.Name, x.Remedy, x.Command = Info, "server_busy", "see who causes the load", "rfs top"
	case f.Node.IsZero():
		x.Name, x.Subject = "client_slow", f.Hosts[0]
		x.Remedy = fmt.Sprintf("check the link of %s, and drain it in the scheduler meanwhile", hosts)
	case len(f.Hosts) >= lag.Several:
		x.Name, x.Remedy, x.Command = "server_slow", "check its link and its disks", on(server, "rfs doctor")
	default:
		x.Name = "path_slow"
		x.Remedy = fmt.Sprintf("check the cables, routes and MTUs between them; if this lasts, drain %s in the scheduler", hosts)
	}
	return x
}

// slowReplica reports a replica whose disk is much slower than another's.
func (p *Picture) slowReplica(r *attr.ReplicaStatus) []Problem {
	if !slices.ContainsFunc(p.Replicas, func(other attr.ReplicaStatus) bool { return lag.FlushesLag(r.Flushes, other.Flushes) }) {
		return nil
	}
	took := time.Duration(slices.Min(r.Flushes)).Round(time.Millisecond)
	return []Problem{{Severity: Warning, Name: "replica_fault", Subject: r.Addr.Address, Node: p.nodeOf(r),
		Text:   fmt.Sprintf("metadata replica %s has a slow disk: a sync takes %v", r.Addr.Address, took),
		Remedy: "check the disk of meta.dir, and what else uses it", Command: on(hostOf(r), "rfs doctor")}}
}
