package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/observe/overview"
	"rfs/node"
	"rfs/node/health"
	"rfs/raftmeta/attr"
	"rfs/transport"
)

// GroupLine is a line of `rfs meta group ls`.
type GroupLine struct {
	Number uint32          `json:"group"`
	State  attr.GroupState `json:"state"`
	// Answers says that the group has a leader. Without one, Inodes and Load are not known.
	Answers  bool     `json:"answers"`
	Leader   string   `json:"leader,omitempty"`
	Replicas []string `json:"replicas"`
	Down     []string `json:"down,omitempty"` // the replicas that do not answer, or take no part
	Inodes   *uint64  `json:"inodes,omitempty"`
	Load     *uint32  `json:"load,omitempty"` // log entries a second

	Directories     []string `json:"directories,omitempty"` // as in health.Group
	MoreDirectories int      `json:"more_directories,omitempty"`
}

// Groups lists the metadata groups.
func Groups(ctx context.Context, cl *node.Cluster) ([]GroupLine, error) {
	first, further, err := askGroups(ctx, cl)
	if err != nil {
		return nil, err
	}
	return groupLines(first, further), nil
}

// askGroups returns the replicas of the first group, and the further groups.
func askGroups(ctx context.Context, cl *node.Cluster) (first []attr.ReplicaStatus, further []health.Group, _ error) {
	members, err := cl.Meta.Members(ctx)
	if err == nil && cl.Meta.HasGroups() {
		further, err = overview.FurtherGroups(ctx, cl.Meta)
	}
	return cl.Meta.StatusOf(ctx, members), further, err
}

// WarnOfGroups says which groups lose their majority when a daemon stops, if the cluster has several.
func WarnOfGroups(ctx context.Context, w io.Writer, cl *node.Cluster, host transport.Addr) {
	if _, err := cl.Meta.LeaderStatus(ctx); err != nil || !cl.Meta.HasGroups() {
		return
	}
	first, further, err := askGroups(ctx, cl)
	if err != nil {
		fmt.Fprintf(w, "rfs: warning: it is not known whether the metadata groups can do without this node: %v\n", err)
		return
	}
	for _, g := range append([]health.Group{{Replicas: first}}, further...) {
		if g.On(host) && !g.Outlives(host) {
			fmt.Fprintf(w, "rfs: warning: metadata group %d has no majority without this node: see `rfs meta group ls` before you stop it\n", g.Number)
		}
	}
}

// WarnOfLoss returns an error that names what the removal of a lost group would cost.
func WarnOfLoss(ctx context.Context, cl *node.Cluster, number uint32) error {
	all, err := Groups(ctx, cl)
	if err != nil {
		return err
	}
	at := slices.IndexFunc(all, func(g GroupLine) bool { return g.Number == number })
	if at < 0 {
		return fmt.Errorf("metadata group %d: %w: `rfs meta group ls` lists them", number, rfs.ErrNotFound)
	} else if all[at].Answers {
		return fmt.Errorf("metadata group %d answers, so it is not lost: see `rfs meta group drain`: %w", number, rfs.ErrInvalid)
	}
	dirs := health.NameDirectories(all[at].Directories, all[at].MoreDirectories)
	return cli.Usage("all files of metadata group %d would be lost for good (%s): add --yes", number, cli.Name(cmp.Or(dirs, "no directory is known")))
}

// groupLines describes the first group, which has the given replicas, and the further ones.
func groupLines(first []attr.ReplicaStatus, further []health.Group) (lines []GroupLine) {
	for _, g := range slices.Concat([]health.Group{{State: attr.GroupActive, Replicas: first}}, further) {
		l := GroupLine{Number: g.Number, State: g.State, Directories: g.Directories, MoreDirectories: g.MoreDirectories}
		if leader := g.Leader(); leader != nil {
			l.Answers, l.Leader, l.Inodes, l.Load = true, leader.Addr.Address, &leader.Inodes, &leader.Load
		}
		for i := range g.Replicas {
			r := &g.Replicas[i]
			if l.Replicas = append(l.Replicas, r.Addr.Address); !r.TakesPart() {
				l.Down = append(l.Down, r.Addr.Address)
			}
		}
		lines = append(lines, l)
	}
	return lines
}

// ShowGroups prints a table of groups, and what keeps those that drain from closing.
func ShowGroups(w io.Writer, all []GroupLine) {
	t := cli.Table(w, "group", "state", "leader", "replicas", "inodes", "changes/s")
	for _, g := range all {
		replicas := slices.Clone(g.Replicas)
		for i, r := range replicas {
			if slices.Contains(g.Down, r) {
				replicas[i] += " (down)"
			}
		}
		if g.Answers {
			t.AppendRow([]any{g.Number, g.State, g.Leader, strings.Join(replicas, ", "), *g.Inodes, *g.Load})
		} else {
			t.AppendRow([]any{g.Number, g.State, "does not answer", strings.Join(replicas, ", "), unknown, unknown})
		}
	}
	t.Render()
	for _, g := range all {
		switch {
		case len(g.Directories)+g.MoreDirectories > 0:
			fmt.Fprintf(w, "group %d has %s\n", g.Number, cli.Name(health.NameDirectories(g.Directories, g.MoreDirectories)))
		case g.State == attr.GroupDraining && g.Answers:
			fmt.Fprintf(w, "group %d closes when its removed files are deleted, also those in its trash and stock\n", g.Number)
		case g.State == attr.GroupClosed:
			fmt.Fprintf(w, "group %d is empty: `rfs meta group rm %[1]d` removes it\n", g.Number)
		}
	}
}

// unknown stands in a table for a figure of a group that does not answer.
const unknown = "?"
