package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
)

func newJobSweep(o *options) *cobra.Command {
	var from string
	var yes, force bool
	c := &cobra.Command{
		Use: "sweep", Short: "End the spaces of jobs that the batch system no longer knows",
		Long: `List the spaces of jobs that the batch system no longer knows; with --yes, end them. Such spaces are left when
the end of a job was missed.

The living jobs are what "` + strings.Join(admin.Squeue, " ") + `" prints or, with --jobs, the words in a
file or on standard input, as PBS has them, too: 4711.server keeps the space 4711, 4712[7].server keeps 4712_7, and
4712[].server keeps those of the whole array. Only spaces are swept whose names begin with a digit. Those that clients have
mounted stay, and so do those that "rfs job end --keep" has kept. SQUEUE_* and SLURM_CLUSTERS are ignored.`,
		Example: "  rfs job sweep\n  rfs job sweep --yes\n  qselect | rfs job sweep --jobs - --yes",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			gone, err := admin.Sweepable(ctx, cl, from, c.InOrStdin(), force)
			if err != nil {
				return err
			}
			for i := range gone {
				if !yes {
					break
				}
				if gone[i], err = cl.Meta.EndJob(ctx, gone[i].Name, 0); err != nil {
					return err
				}
			}
			return o.print(c.OutOrStdout(), gone, func(w io.Writer) {
				admin.ShowJobs(w, gone)
				if len(gone) > 0 && !yes {
					fmt.Fprintln(w, "--yes ends them")
				}
			})
		}),
	}
	c.Flags().StringVar(&from, "jobs", "", "read the living jobs from `FILE` (-: standard input)")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "end the spaces")
	c.Flags().BoolVar(&force, "force", false, "also end spaces that are mounted, and accept an empty list of living jobs")
	return c
}
