package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"rfs"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

// FindTarget finds a target by NODE/TARGET, by its id, or by at least 4 first digits of the id. A disk that replaces
// another has the name of the old one: both are then found by their ids only.
func FindTarget(m *placement.Map, name string) (*placement.Target, error) {
	var named, found []*placement.Target
	for i := range m.Targets {
		t := &m.Targets[i]
		if TargetName(m, t) == name {
			named = append(named, t)
		}
		if len(name) >= 4 && strings.HasPrefix(t.ID.String(), strings.ToLower(name)) {
			found = append(found, t)
		}
	}
	if len(named) > 1 {
		ids := make([]string, len(named))
		for i, t := range named {
			ids[i] = fmt.Sprintf("%v (%v)", t.ID, t.State)
		}
		return nil, cli.Usage("target %s: %d targets have this name: give the id of one, or its first digits: %s", name, len(named), strings.Join(ids, ", "))
	}
	if len(named) == 1 {
		return named[0], nil
	}
	if _, digits, ok := strings.Cut(name, "#"); ok && len(found) == 0 {
		return FindTarget(m, digits) // rfs status tells targets of one name apart like this
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, fmt.Errorf("target %s: %w: `rfs target ls` lists them", name, rfs.ErrNotFound)
	}
	return nil, cli.Usage("target %s: the ids of %d targets begin with this: give more digits", name, len(found))
}

// FindNode finds a node by its name, or by at least 4 first digits of its id.
func FindNode(m *placement.Map, name string) (*placement.Node, error) {
	var found []*placement.Node
	for i := range m.Nodes {
		if n := &m.Nodes[i]; n.Name == name || len(name) >= 4 && strings.HasPrefix(n.ID.String(), strings.ToLower(name)) {
			found = append(found, n)
		}
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, fmt.Errorf("node %s: %w: `rfs status` lists them", name, rfs.ErrNotFound)
	}
	return nil, cli.Usage("node %s: %d nodes have this name, or ids that begin with it: use more digits of the id, as `rfs status --json` shows it", name, len(found))
}

// RemoveTarget removes a target that has no slots, and its node if that has no other target. It calls removed in between.
func RemoveTarget(ctx context.Context, cl *node.Cluster, m *placement.Map, t *placement.Target, removed func()) error {
	if err := cl.Meta.RemoveTarget(ctx, t.ID); err != nil {
		return err
	}
	removed()
	if slices.ContainsFunc(m.Targets, func(other placement.Target) bool { return other.Node == t.Node && other.ID != t.ID }) {
		return nil
	}
	return cl.Meta.RemoveNode(ctx, t.Node)
}

// targetLabel returns the name of a target, or the start of its id if the map lacks it.
func targetLabel(m *placement.Map, id rfs.TargetID) string {
	if t := m.Target(id); t != nil {
		return TargetName(m, t)
	}
	return id.String()[:8]
}
