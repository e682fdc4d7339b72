package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

func newTarget(o *options) *cobra.Command {
	c := &cobra.Command{Use: "target", Short: "List, check, scrub, drain and remove targets", Example: "  rfs target ls\n  rfs target drain node3/t1"}
	c.AddCommand(&cobra.Command{
		Use: "ls", Short: "List the targets", Example: "  rfs target ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: listing(o, admin.ShowTargets, func(ctx context.Context, cl *node.Cluster) ([]admin.TargetStatus, error) {
			m, err := cl.Meta.RefreshMap(ctx)
			if err != nil {
				return nil, err
			}
			return admin.Targets(ctx, cl, m)
		}),
	}, newTargetCheck(o), newTargetScrub(o), newTargetDrain(o), &cobra.Command{
		Use:   "rm TARGET",
		Short: "Remove a target that was drained",
		Long: `Remove a target from the cluster. It must hold no slots: drain it first. A node is removed
with its last target.`,
		Example: "  rfs target rm node3/t1",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withTarget(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, t *placement.Target) error {
			return admin.RemoveTarget(ctx, cl, m, t, func() { fmt.Fprintf(c.OutOrStdout(), "target %s is removed\n", admin.TargetName(m, t)) })
		}),
	})
	return c
}

func newTargetDrain(o *options) *cobra.Command {
	var undo bool
	c := &cobra.Command{
		Use:   "drain TARGET",
		Short: "Move all data off a target",
		Long: `Start to move all slots of a target to other targets. If the target is down, the other targets
rebuild its shards. The drain runs in the background. It is done when "rfs target ls" shows 0 slots
for the target; "rfs target rm" can then remove it.`,
		Example: "  rfs target drain node3/t1\n  rfs target drain --undo node3/t1",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withTarget(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, t *placement.Target) error {
			if err := cl.Meta.Drain(ctx, t.ID, undo); err != nil {
				return err
			}
			if undo {
				fmt.Fprintf(c.OutOrStdout(), "target %s stays in use\n", admin.TargetName(m, t))
			} else {
				fmt.Fprintf(c.OutOrStdout(), "target %s is draining: `rfs target ls` shows how many slots it still has\n", admin.TargetName(m, t))
			}
			return nil
		}),
	}
	c.Flags().BoolVar(&undo, "undo", false, "stop the drain and keep the target")
	return c
}
