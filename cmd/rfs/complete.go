package main

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/host"
	"rfs/node"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

// complete returns a shell completion function that fetches its candidates from the cluster. The function waits for 2
// s, or for --timeout.
func (o *options) complete(list func(context.Context, *node.Cluster) []string) cobra.CompletionFunc {
	return func(c *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		const none = cobra.ShellCompDirectiveNoFileComp
		cluster, ctx, done, err := o.connect(c.Context())
		if err != nil {
			return nil, none
		}
		defer done()
		ctx, cancel := context.WithTimeout(ctx, cmp.Or(o.timeout, 2*time.Second))
		defer cancel()
		names := list(ctx, cluster)
		slices.Sort(names)
		return slices.Compact(names), none
	}
}

func clientNodes(ctx context.Context, cl *node.Cluster) (names []string) {
	all, _ := cl.Meta.Sessions(ctx)
	for i := range all {
		names = append(names, host.Of(all[i].Name))
	}
	return names
}

func jobNames(ctx context.Context, cl *node.Cluster) (names []string) {
	all, _ := cl.Meta.Jobs(ctx, "")
	for i := range all {
		if all[i].State != attr.JobRemoving {
			names = append(names, all[i].Name)
		}
	}
	return names
}

// inMap adapts a function that lists names in the cluster map, for use with complete.
func inMap(list func(*placement.Map) []string) func(context.Context, *node.Cluster) []string {
	return func(ctx context.Context, cl *node.Cluster) []string {
		m, err := cl.Meta.RefreshMap(ctx)
		if err != nil {
			return nil
		}
		return list(m)
	}
}

func poolNames(m *placement.Map) (names []string) {
	for i := range m.Pools {
		names = append(names, m.Pools[i].Name)
	}
	return names
}

func targetNames(m *placement.Map) []string { return slices.Sorted(maps.Values(m.TargetNames())) }

func nodeNames(m *placement.Map) (names []string) {
	for i := range m.Nodes {
		names = append(names, m.Nodes[i].Name)
	}
	return names
}
