package main

import (
	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
)

func newStatus(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show nodes, targets, metadata replicas, pools and transports",
		Long: `Show the whole cluster: the metadata replicas, the nodes and the transport from this host to
each, the targets, the pools, and at the end all problems with their remedies.

If no metadata replica leads, the command shows the answer of each replica and exits with 3.`,
		Example: "  rfs status\n  rfs status --json | jq '.targets[] | select(.state != \"up\")'",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			cluster, ctx, done, err := o.connect(c.Context())
			if err != nil {
				return err
			}
			defer done()
			s, err := admin.AskStatus(ctx, cluster)
			if perr := o.print(c.OutOrStdout(), s, s.Show); perr != nil {
				return perr
			}
			return err
		},
	}
}
