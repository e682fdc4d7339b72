package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
)

// topEvery is how often `rfs job top` refreshes a terminal.
const topEvery = 2 * time.Second

func newJobTop(o *options) *cobra.Command {
	var most int
	var every ttlFlag
	var users bool
	c := &cobra.Command{
		Use: "top", Short: "Show the jobs that use the file system most",
		Long: `Show what programs do in the mounts of the heaviest jobs, averaged over the last five seconds or so. The load of a job
is the number of its requests that are under way. Mounts for no job, put and get count as the job "-". Requests
that the kernel answers from its cache are not counted.

In a terminal the command shows them again every 2 s, until Ctrl-C. With --json it prints the rates, and the sums
since the metadata leader began, by job, user and operation.`,
		Example: "  rfs job top\n  rfs job top --users -n 20\n  rfs job top --json | jq '.[] | select(.op == \"write\") | [.job, .bytes_per_second]'",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, args []string) error {
			if most < 0 {
				return cli.Usage("job top: -n %d: want a number of jobs, or 0 for all", most)
			}
			out := c.OutOrStdout()
			tty := cli.Terminal(out)
			if tty != nil && !o.json && !c.Flags().Changed("every") {
				every.Duration.Duration = topEvery
			}
			show := o.withCluster(func(ctx context.Context, _ *cobra.Command, cl *node.Cluster, _ []string) error {
				all, err := cl.Meta.TopJobs(ctx, most)
				if err != nil {
					return err
				}
				return o.print(out, all, func(w io.Writer) {
					if tty != nil && every.Duration.Duration > 0 {
						fmt.Fprint(tty, "\x1b[H\x1b[J")
					}
					admin.ShowTop(w, all, users)
				})
			})
			err := show(c, args)
			for err == nil && every.Duration.Duration > 0 {
				select {
				case <-time.After(every.Duration.Duration):
					err = show(c, args)
				case <-c.Context().Done(): // Ctrl-C is how it ends
					return nil
				}
			}
			return err
		},
	}
	c.Flags().IntVarP(&most, "number", "n", 10, "show `N` jobs (0: all)")
	c.Flags().Var(&every, "every", "show them again after each TIME, like 5s, until Ctrl-C; 0s: once")
	c.Flags().BoolVar(&users, "users", false, "show each user of a job by itself")
	return c
}
