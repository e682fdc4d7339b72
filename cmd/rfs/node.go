package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
)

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

The command can be repeated, and counts the time anew. "rfs status" shows how long the maintenance lasts.`,
		Example: "  rfs node maintenance node3 --for 1h\n  rfs node maintenance node3 --end",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(nodeNames)),
		PreRunE: func(*cobra.Command, []string) error {
			switch {
			case end == (length != 0) || length < 0:
				return cli.Usage("node maintenance: say how long it lasts, like --for 1h, or --end")
			case length > longestMaintenance:
				return cli.Usage("node maintenance: --for %v: want at most %v: drain the targets of a node that is away for longer", length, longestMaintenance)
			}
			return nil
		},
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			m, err := cl.Meta.RefreshMap(ctx)
			if err != nil {
				return err
			}
			n, err := admin.FindNode(m, args[0])
			if err != nil {
				return err
			}
			if err := cl.Meta.Maintain(ctx, n.ID, length); err != nil {
				return err
			}
			if end {
				fmt.Fprintf(c.OutOrStdout(), "the maintenance of node %s has ended\n", n.Name)
				return nil
			}
			fmt.Fprintf(c.OutOrStdout(), "the data of node %s is not rebuilt before %s\n", n.Name, time.Now().Add(length).Format(time.DateTime))
			return nil
		}),
	}
	c.Flags().DurationVar(&length, "for", 0, "the maintenance lasts `TIME` at most, like 90m")
	c.Flags().BoolVar(&end, "end", false, "end the maintenance now")
	return c
}

const longestMaintenance = 30 * 24 * time.Hour
