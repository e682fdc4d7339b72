package admin

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"slices"
	"strings"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// FindTarget finds a target by NODE/TARGET, by its id, or by an id prefix of at least 4 digits. A replacement disk has
// the same name as the old disk, in which case both can only be found by id.
func FindTarget(m *placement.Map, name string) (*placement.Target, error) {
	var named, found []*placement.Target
	label := targetLabels(m)
	for i := range m.Targets {
		t := &m.Targets[i]
		if label(t.ID) == name {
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
		return FindTarget(m, digits) // `rfs status` writes NAME#DIGITS for targets that share a name
	}
	switch len(found) {
	case 1:
		return found[0], nil
	case 0:
		return nil, fmt.Errorf("target %s: %w: `rfs target ls` lists them", name, rfs.ErrNotFound)
	}
	return nil, cli.Usage("target %s: the ids of %d targets begin with this: give more digits", name, len(found))
}

// FindNode finds a node by its name, or by an id prefix of at least 4 digits.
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

// RemoveTarget removes a target that has no slots, and calls removed. It then removes the node too, if this was the
// node's last target.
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

// targetLabels returns a function that gives a target's name for tables. Tables have a column for the id, so the name
// lacks the digits that TargetNames adds to tell namesakes apart. A target that is not in the map is named by the
// start of its id.
func targetLabels(m *placement.Map) func(rfs.TargetID) string {
	names := m.TargetNames()
	return func(id rfs.TargetID) string {
		digits := id.String()[:8]
		return cmp.Or(strings.TrimSuffix(names[id], "#"+digits), digits)
	}
}

// CheckTarget checks the store of a stopped target, or makes a new index for it.
func CheckTarget(ctx context.Context, dir string, opts chunkstore.CheckOptions, rebuild bool, p *Progress) (*chunkstore.Report, error) {
	o := chunkstore.Options{Dir: dir, Log: slog.New(slog.DiscardHandler)}
	opts.Progress = p.setDone
	if rebuild {
		return chunkstore.Rebuild(ctx, o, opts.Progress)
	}
	return chunkstore.Check(ctx, o, opts)
}

// ShowCheck prints the result of CheckTarget.
func ShowCheck(w io.Writer, r *chunkstore.Report) {
	fmt.Fprintf(w, "target %v of cluster %v in %s\n", r.Target, r.Cluster, r.Dir)
	fmt.Fprintf(w, "  %d shards, %d versions (%d not known complete), %s of data in %s, %d segments\n",
		r.Shards, r.Versions, r.Prepared, cli.Bytes(r.Bytes), cli.Bytes(r.Extents), r.Segments)
	if r.Unsynced+r.Stale+r.Superseded > 0 {
		fmt.Fprintf(w, "  harmless leftovers of a crash: %d unsynced versions, %d stale headers, %d superseded versions\n", r.Unsynced, r.Stale, r.Superseded)
	}
	if r.Repaired+r.Dropped > 0 {
		fmt.Fprintf(w, "  repaired %d headers, dropped %d versions\n", r.Repaired, r.Dropped)
	}
	for _, p := range r.Problems {
		fmt.Fprintln(w, "  "+p)
	}
	if r.OK() {
		fmt.Fprintln(w, "ok")
	}
}

// PoolSpec checks the arguments of `rfs pool create`.
func PoolSpec(name, scheme string, slots int, unit, cell string) (attr.PoolSpec, error) {
	spec := attr.PoolSpec{Name: name, Slots: slots}
	var err error
	if spec.Scheme, err = placement.ParseScheme(scheme); err != nil {
		return spec, cli.Usage("pool create %s: %w", name, err)
	}
	for _, s := range []struct {
		flag, text string
		into       *uint32
	}{{"unit", unit, &spec.Unit}, {"cell", cell, &spec.Cell}} {
		n, err := config.ParseSize(s.text)
		if err != nil || n.Bytes > math.MaxUint32 {
			return spec, cli.Usage("pool create %s: --%s %s: want a size below 4GiB, like 1MiB", name, s.flag, s.text)
		}
		*s.into = uint32(n.Bytes)
	}
	l := rfs.Layout{K: spec.Scheme.K, M: spec.Scheme.M, Unit: spec.Unit, Cell: spec.Cell}
	if err := l.Validate(); err != nil {
		return spec, cli.Usage("pool create %s: %w", name, err)
	}
	if slots < 0 || slots > placement.MaxSlots {
		return spec, cli.Usage("pool create %s: --slots %d: want 1 to %d, or 0 for the default", name, slots, placement.MaxSlots)
	}
	return spec, nil
}
