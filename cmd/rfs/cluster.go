package main

import (
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/raftmeta/session"
)

func newCluster(o *options) *cobra.Command {
	c := &cobra.Command{Use: "cluster", Short: "Finish the upgrade to a newer release", Example: "  rfs cluster upgrade"}
	c.AddCommand(newClusterUpgrade(o))
	return c
}

func newClusterUpgrade(o *options) *cobra.Command {
	var force bool
	c := &cobra.Command{
		Use:   "upgrade",
		Short: "Raise the cluster's version after all machines have the newer release",
		Long: `Raise the cluster's version to the newest one that all machines understand. Before that,
daemons and clients of the older release can take part, and all machines behave as that release does.
Afterwards the cluster refuses the older release, and no daemon can go back to it.

The command lists the metadata replicas, targets and mounted clients that have an older release than the
metadata leader. If they keep the cluster at its version, it exits with 1. It waits up to half a minute for
clients that have gone, until their sessions end. If the cluster has the newest version already, nothing changes.`,
		Example: "  rfs status              # lists the machines that are still to be upgraded\n  rfs cluster upgrade",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			if o.timeout == 0 {
				o.timeout = time.Minute // longer than a session's lease
			}
			cluster, ctx, done, err := o.connect(c.Context())
			if err != nil {
				return err
			}
			defer done()
			return upgradeCluster(ctx, o, c.OutOrStdout(), cluster.Meta, force)
		},
	}
	c.Flags().BoolVar(&force, "force", false, "ignore targets that are down: they return only with an upgraded daemon")
	return c
}

func upgradeCluster(ctx context.Context, o *options, w io.Writer, meta *session.Client, force bool) error {
	v, err := meta.UpgradeCluster(ctx, force)
	if v.Cluster == 0 { // no replica answered
		return err
	}
	if perr := o.print(w, v, func(w io.Writer) { admin.ShowVersions(w, v) }); perr != nil {
		return perr
	}
	return err
}
