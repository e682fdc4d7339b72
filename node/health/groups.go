package health

import (
	"fmt"
	"slices"
	"strings"

	"rfs/raftmeta/attr"
	"rfs/transport"
)

// A Group is a Raft group of the metadata service, with the answers of its replicas.
type Group struct {
	Number   uint32               `json:"group"`
	State    attr.GroupState      `json:"state"`
	Replicas []attr.ReplicaStatus `json:"replicas"`
	// Directories are the paths of the first directories that were born in the group, and MoreDirectories counts the
	// others. They are looked up only if it drains, has no leader or was removed, and only in the groups that answer.
	Directories     []string `json:"directories,omitempty"`
	MoreDirectories int      `json:"more_directories,omitempty"`
}

// Leader returns the status of the group's leader, or nil if none has answered.
func (g *Group) Leader() (leader *attr.ReplicaStatus) {
	for i := range g.Replicas {
		if r := &g.Replicas[i]; r.Role == "leader" && (leader == nil || r.Term > leader.Term) {
			leader = r
		}
	}
	return leader
}

// NameDirectories joins Group.Directories and Group.MoreDirectories for a sentence.
func NameDirectories(paths []string, more int) string {
	switch {
	case more == 0:
		return strings.Join(paths, ", ")
	case len(paths) > 0:
		return fmt.Sprintf("%s and %d more", strings.Join(paths, ", "), more)
	case more == 1:
		return "1 directory"
	}
	return fmt.Sprint(more, " directories")
}

// Outlives reports whether a majority of the group's voters works without the daemon at an address.
func (g *Group) Outlives(host transport.Addr) bool {
	voters, left := 0, 0
	for i := range g.Replicas {
		if r := &g.Replicas[i]; r.Role != "learner" {
			voters++
			if r.TakesPart() && !attr.SameAddr(r.Addr, host) {
				left++
			}
		}
	}
	return left > voters/2
}

// On reports whether the group has a replica in the daemon at an address.
func (g *Group) On(host transport.Addr) bool {
	return slices.ContainsFunc(g.Replicas, func(r attr.ReplicaStatus) bool { return attr.SameAddr(r.Addr, host) })
}

// hostsGroups reports whether the daemon of a replica has replicas of further groups, too.
func (p *Picture) hostsGroups(r *attr.ReplicaStatus) bool {
	return slices.ContainsFunc(p.Groups, func(g Group) bool { return g.On(r.Addr) })
}

// groups reports the problems of the further groups. A host that is down is one problem, not one for each group.
func groups(p *Picture) (out []Problem) {
	var ofReplicas []Problem
	var numbers [][]string // for each of these
	for i := range p.Groups {
		g := &p.Groups[i]
		if g.State == attr.GroupNew {
			out = append(out, Problem{Severity: Warning, Name: "group_unfinished", Subject: g.name(),
				Text:   fmt.Sprintf("metadata group %d was added, and has not run yet", g.Number),
				Remedy: fmt.Sprintf("finish it, or remove it with `rfs meta group rm %d`", g.Number), Command: "rfs meta group add"})
			continue
		}
		own := &Picture{Now: p.Now, Replicas: g.Replicas, Paths: p.Paths, Own: p.Own, group: g.Number}
		out = slices.Concat(out, p.leaderlessGroup(g), clients(own), fullQuotas(own))
		for _, x := range replicas(own) {
			at := slices.IndexFunc(ofReplicas, func(y Problem) bool { return y.Name == x.Name && y.Subject == x.Subject && y.Command == x.Command })
			if at < 0 {
				at, ofReplicas, numbers = len(ofReplicas), append(ofReplicas, x), append(numbers, nil)
			}
			numbers[at] = append(numbers[at], fmt.Sprint(g.Number))
		}
	}
	for i, x := range ofReplicas {
		which := "group " + numbers[i][0]
		if numbers[i] = slices.Compact(numbers[i]); len(numbers[i]) > 1 {
			which = "groups " + firstFew(numbers[i], 8)
		}
		x.Name, x.Text = "group_"+x.Name, "in "+which+", "+x.Text
		out = append(out, x)
	}
	for i := 0; p.Own != nil && i < len(out); i++ { // the first group's leader does not know of them
		out[i].Node = p.Own.Node.ID
	}
	return out
}

// lostGroups reports the groups that were given up, until a check has removed what they have left behind.
func lostGroups(p *Picture) (out []Problem) {
	for _, g := range p.Lost {
		out = append(out, Problem{Severity: Warning, Name: "group_lost", Subject: g.name(),
			Text: fmt.Sprintf("metadata group %d was given up, and its directories still have names: %s",
				g.Number, NameDirectories(g.Directories, g.MoreDirectories)),
			Remedy: "remove the names, and free the data of its files", Command: "rfs fsck --repair"})
	}
	return out
}

func (g *Group) name() string { return fmt.Sprint("group ", g.Number) }

// leaderlessGroup reports a further group without a leader. A daemon knows only what its own replica has heard.
func (p *Picture) leaderlessGroup(g *Group) []Problem {
	isOwnView := p.Own != nil && g.State == "" // a status page has asked all replicas
	if g.Leader() != nil || isOwnView && slices.ContainsFunc(g.Replicas, func(r attr.ReplicaStatus) bool { return r.Leader != 0 }) {
		return nil
	}
	x := Problem{Severity: Critical, Name: "group_no_leader", Subject: g.name(), Command: "rfs meta group ls", Stops: p.Own != nil,
		Text:   fmt.Sprintf("no replica of metadata group %d leads, and its directories wait", g.Number),
		Remedy: fmt.Sprintf("start a majority of its replicas, or repair the network between them; if they are lost for good, see `rfsd cluster recover --group %d`", g.Number)}
	if isOwnView && len(g.Replicas) == 1 && !g.Replicas[0].TakesPart() {
		return nil // it has heard nothing
	}
	if len(g.Directories)+g.MoreDirectories > 0 {
		x.Text += ": " + NameDirectories(g.Directories, g.MoreDirectories)
	}
	if i := slices.IndexFunc(g.Replicas, func(r attr.ReplicaStatus) bool { return r.Err != nil }); i >= 0 {
		x.Command = on(hostOf(&g.Replicas[i]), "systemctl start rfsd")
	}
	return []Problem{x}
}
