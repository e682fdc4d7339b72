package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
)

func newTargetScrub(o *options) *cobra.Command {
	var all, wait, report bool
	c := &cobra.Command{
		Use:   "scrub [TARGET]...",
		Short: "Read and check all data of targets now",
		Long: `Have targets read all that they store now, and compare it with its checksums. Bad data is rebuilt
from the other targets. The targets stay in use: the scrub pauses while they have requests. Without
this command, each target does the same by itself, spread over 30 days.

The scrub runs in the background. With --wait the command shows its progress and ends with it. After
an interrupt, run the command again: it continues with the scrub that is under way.

With --report no scrub begins. The command shows how far the targets are, and the files in which their last scrubs found damage.

The exit code is 5 if data was bad and could not be repaired.`,
		Example: "  rfs target scrub --wait node3/nvme1\n  rfs target scrub --all\n  rfs target scrub --report", ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			if report && wait {
				return cli.Usage("target scrub: --report begins no scrub that --wait could wait for")
			}
			if all && len(args) > 0 || !all && !report && len(args) == 0 {
				return cli.Usage("target scrub: name the targets, or give --all")
			}
			list, m, err := admin.Scrub(ctx, cl, args, report)
			if err == nil && wait {
				p := admin.NewProgress(c.ErrOrStderr(), "targets", o.json)
				err = admin.WaitForScrubs(c.Context(), cl, m, list, p)
				p.End(err)
			}
			if err != nil {
				return err
			}
			admin.NameFiles(c.Context(), cl, list)
			if err := o.print(c.OutOrStdout(), list, func(w io.Writer) { admin.ShowScrubs(w, list) }); err != nil {
				return err
			}
			return admin.ScrubError(list, wait)
		}),
	}
	c.Flags().BoolVar(&all, "all", false, "scrub all targets of the cluster")
	c.Flags().BoolVar(&report, "report", false, "show what the last scrubs found, and begin none")
	c.Flags().BoolVar(&wait, "wait", false, "show the progress, and return when the scrub has ended")
	return c
}
