package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

func newCluster(o *options) *cobra.Command {
	c := &cobra.Command{Use: "cluster", Short: "Finish an upgrade, or set the pace of rebuilds", Example: "  rfs cluster upgrade\n  rfs cluster rebuild --within 4h"}
	c.AddCommand(newClusterUpgrade(o), newClusterRebuild(o))
	return c
}

func newClusterRebuild(o *options) *cobra.Command {
	var within time.Duration
	var reset bool
	c := &cobra.Command{
		Use:   "rebuild",
		Short: "Show or set how long the rebuild of a lost target may take",
		Long: `By default a rebuild gets at least a fifth of what the disks can do, and more where clients do not notice.

With --within the targets instead work as fast as is needed to end TIME after the target has failed,
whatever that costs the clients. A short time protects the data sooner, and a long one spares the clients.
If the disks cannot do it in that time, the rebuild takes all that they can do. Slots that would lose
data with one more failure are always rebuilt without pauses.

The setting holds for the rebuild that is under way and for all later ones. "rfs status" shows it.`,
		Example: "  rfs cluster rebuild\n  rfs cluster rebuild --within 4h\n  rfs cluster rebuild --reset",
		Args:    cli.Args(cobra.NoArgs),
		PreRunE: func(c *cobra.Command, _ []string) error {
			switch {
			case !c.Flags().Changed("within"):
			case reset:
				return cli.Usage("cluster rebuild: give either --within or --reset")
			case within < time.Second || within > longestRebuild:
				return cli.Usage("cluster rebuild: --within %v: want 1s to 30 days, or --reset for the default", within)
			}
			return nil
		},
		RunE: o.withMap(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, _ []string) error {
			if within == 0 && !reset {
				within = m.RebuildWithin
			} else if err := cl.Meta.SetRebuildWithin(ctx, within); err != nil {
				return err
			}
			return answer(o, c, admin.RebuildPace{RebuildWithin: within}, nil, admin.ShowRebuildPace)
		}),
	}
	c.Flags().Var(when.Span(&within, 0), "within", "end a rebuild within `TIME` after the failure, like 4h")
	c.Flags().BoolVar(&reset, "reset", false, "go back to the default")
	return c
}

const longestRebuild = 30 * 24 * time.Hour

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
		PreRun:  func(*cobra.Command, []string) { o.timeout = cmp.Or(o.timeout, time.Minute) }, // longer than a session's lease
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			v, err := cl.Meta.UpgradeCluster(ctx, force)
			if v.Cluster == 0 { // no replica answered
				return err
			}
			return cmp.Or(o.print(c.OutOrStdout(), v, func(w io.Writer) { admin.ShowVersions(w, v) }), err)
		}),
	}
	c.Flags().BoolVar(&force, "force", false, "ignore targets that are down: they return only with an upgraded daemon")
	return c
}

func newNode(o *options) *cobra.Command {
	c := &cobra.Command{Use: "node", Short: "Announce the maintenance of a storage node", Example: "  rfs node maintenance node3 --for 1h"}
	c.AddCommand(newNodeMaintenance(o))
	return c
}

func newNodeMaintenance(o *options) *cobra.Command {
	var length time.Duration
	var end bool
	c := &cobra.Command{
		Use:   "maintenance NODE",
		Short: "Keep the data of a node's targets from being rebuilt while the node is down",
		Long: `Announce that the targets of a node will be down, and will return. Without this command, other targets
begin to rebuild the data of a target that is down for ten minutes (rebuild.after), or for one minute
where one more loss would lose data. Files stay in use during the maintenance, with less protection.

The command can be repeated, and counts the time anew. "rfs status" shows how long the maintenance lasts.
The command warns of each pool that could not be written without the node. With several metadata groups,
it also warns of each that would have no majority.`,
		Example: "  rfs node maintenance node3 --for 1h\n  rfs node maintenance node3 --end",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(nodeNames)),
		PreRunE: func(*cobra.Command, []string) error {
			switch {
			case end == (length != 0):
				return cli.Usage("node maintenance: say how long it lasts, like --for 1h, or --end")
			case length > longestMaintenance:
				return cli.Usage("node maintenance: --for %v: want at most %v: drain the targets of a node that is away for longer", length, longestMaintenance)
			}
			return nil
		},
		RunE: o.withMap(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, args []string) error {
			n, err := admin.FindNode(m, args[0])
			if err != nil {
				return err
			}
			err = cl.Meta.Maintain(ctx, n.ID, length)
			if end {
				return confirm(c, err, "the maintenance of node %s has ended", n.Name)
			}
			if err != nil {
				return err
			}
			if admin.WarnOfOutage(c.ErrOrStderr(), m, n); m.Has(withRaftGroups) {
				admin.WarnOfGroups(ctx, c.ErrOrStderr(), cl, n.Addr)
			}
			return confirm(c, nil, "the data of node %s is not rebuilt before %s", n.Name, time.Now().Add(length).Format(time.DateTime))
		}),
	}
	c.Flags().Var(when.Until(&length), "for", "the maintenance lasts `TIME` at most, like 90m")
	c.Flags().BoolVar(&end, "end", false, "end the maintenance now")
	return c
}

const longestMaintenance = 30 * 24 * time.Hour

func newPool(o *options) *cobra.Command {
	c := &cobra.Command{Use: "pool", Short: "List, create and remove pools", Example: "  rfs pool ls\n  rfs pool create default ec:4+2"}
	c.AddCommand(newPoolCreate(o), newPoolRemove(o), &cobra.Command{
		Use: "ls", Short: "List the pools", Example: "  rfs pool ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: o.withMap(func(_ context.Context, c *cobra.Command, _ *node.Cluster, m *placement.Map, _ []string) error {
			return answer(o, c, admin.PoolsOf(m), nil, admin.ShowPools)
		}),
	})
	return c
}

func newPoolRemove(o *options) *cobra.Command {
	return o.withRecalls(&cobra.Command{
		Use:   "rm NAME",
		Short: "Remove a pool that nothing uses",
		Long: `Remove a pool. That fails, and names a user, while a file, directory, job, snapshot or trash uses
the pool. The first pool cannot be removed.

All metadata groups must answer, and each reads all its inodes twice. Give --timeout if that takes
more than 5 minutes. If the command is interrupted, run it again.`,
		Example:           "  rfs pool rm trial",
		Args:              cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(inMap(poolNames)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			return confirm(c, cl.Meta.RemovePool(ctx, args[0]), "pool %s is removed", args[0])
		}),
	})
}

func newPoolCreate(o *options) *cobra.Command {
	var unit, cell string
	var slots int
	c := &cobra.Command{
		Use:   "create NAME SCHEME",
		Short: "Create a pool with the scheme ec:K+M or replica:N",
		Long: `Create a pool over all targets that are up. The scheme protects its files:

    ec:K+M      K data shards and M parity shards for each stripe; any M targets may be lost
    replica:N   N copies; all targets but one may be lost

The pool needs a target for each shard or copy. To survive the loss of a whole failure domain,
such as a host, it needs as many domains, too. The command warns if writes would wait while one node
is down. The scheme, --unit, --cell and --slots can never be changed.`,
		Example: "  rfs pool create default ec:4+2\n  rfs pool create small replica:3 --slots 64",
		Args:    cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			spec, err := admin.PoolSpec(args[0], args[1], slots, unit, cell)
			if err != nil {
				return err
			}
			return o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
				id, err := cl.Meta.CreatePool(ctx, spec)
				if err := confirm(c, err, "pool %s (%d) is %v", spec.Name, id, spec.Scheme); err != nil {
					return err
				}
				if m, err := cl.Meta.RefreshMap(ctx); err == nil && m.Pool(id) != nil { // the pool exists anyway
					n := len(m.Pool(id).Slots)
					fmt.Fprintf(c.OutOrStdout(), "its %d slots suit up to %d targets; more targets fill less evenly (see --slots)\n",
						n, max(n/placement.SlotsPerTarget, spec.Scheme.Width()))
					admin.WarnOfFewNodes(c.ErrOrStderr(), m, m.Pool(id))
				}
				return nil
			})(c, args)
		},
	}
	c.Flags().IntVar(&slots, "slots", 0, "number of slots; a cluster that will grow needs more (default 16 for each target, at least 64)")
	c.Flags().StringVar(&unit, "unit", "1MiB", "`SIZE` of a shard")
	c.Flags().StringVar(&cell, "cell", "128KiB", "`SIZE` of a cell: the bytes that go to one shard before the next shard is used")
	return c
}

func newStatus(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show nodes, targets, metadata replicas, pools and transports",
		Long: `Show the whole cluster: the metadata replicas, the nodes and the transport from this host to
each, the targets, the pools, and at the end all problems with their remedies.

It also shows how many bytes took which way since the metadata leader was elected: through FUSE,
through a ring (rfs run, librfs), or without a mount as a copy (rfs put and get). Clients report them every few seconds.

If no metadata replica leads, the command shows the answer of each replica and exits with 3.`,
		Example: "  rfs status\n  rfs status --json | jq '.targets[] | select(.state != \"up\")'",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cluster *node.Cluster, _ []string) error {
			s, err := admin.AskStatus(ctx, cluster)
			return cmp.Or(o.print(c.OutOrStdout(), s, s.Show), err)
		}),
	}
}
