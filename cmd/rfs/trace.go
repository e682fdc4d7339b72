package main

import (
	"context"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/internal/observe/trace"
	"rfs/node"
)

func newTrace(o *options) *cobra.Command {
	var q admin.TraceQuery
	c := &cobra.Command{
		Use: "trace [ID]", Short: "Show the slowest recent operations of all mounts, and where their time went",
		Long: `Show the slowest operations of all mounts that took 10 ms or more, and the target, replica or client that took most of their
time. With an ID from that list or from a log (trace=), show one operation with the calls that it waited for.

The parts are: client (the mount's own work), queue (waits for memory, credits or other requests), network (between the two
processes), disk (a target's store), raft (a commit or an election), recall (another client gives back what it caches), and
unknown (the daemon did not answer, or has no record any more).

The daemons keep the slowest operations of each 10 s for an hour, in memory. An operation appears when it has ended.`,
		Example: "  rfs trace\n  rfs trace --since 1h --job 4711\n  rfs trace 5f0c21d40001a2b7\n  rfs trace --json | jq '.operations[0].split_ns'",
		Args: cli.Args(func(c *cobra.Command, args []string) (err error) {
			if err = cobra.MaximumNArgs(1)(c, args); err == nil && len(args) == 1 {
				q.ID, err = admin.ParseTraceID(strings.TrimPrefix(args[0], "trace="))
			}
			return err
		}),
		ValidArgsFunction: cobra.NoFileCompletions,
	}
	ask := o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
		t, err := admin.AskTraces(ctx, cl, q)
		if q.ID == 0 {
			return answer(o, c, t, err, func(w io.Writer, t admin.Traces) { admin.ShowTraces(w, t, q) })
		}
		if err == nil {
			err = t.Missing(q.ID)
		}
		return answer(o, c, t, err, admin.ShowTrace)
	})
	c.RunE = func(c *cobra.Command, args []string) error {
		switch {
		case q.Most < 1 || q.Most > admin.MaxTraces:
			return cli.Usage("trace: -n %d: want 1 to %d", q.Most, admin.MaxTraces)
		case q.Since <= 0 || q.Since > trace.Memory:
			return cli.Usage("trace: --since %v: want a time above 0 and up to 1h, which is how long the daemons keep operations", q.Since)
		case q.ID != 0 && (q.Job != "" || q.Host != "" || c.Flags().Changed("since")):
			return cli.Usage("trace: an ID names one operation: leave --since, --job and --host out")
		}
		return ask(c, args)
	}
	c.Flags().IntVarP(&q.Most, "number", "n", 20, "show the `N` slowest")
	c.Flags().Var(when.Since(&q.Since, 10*time.Minute), "since", "show operations that ended in the last `TIME`, 1h at most")
	c.Flags().StringVar(&q.Job, "job", "", "show only the mounts of the job `NAME`")
	c.Flags().StringVar(&q.Host, "host", "", "show only the mounts on `HOST`")
	_ = c.RegisterFlagCompletionFunc("job", o.complete(jobNames))
	_ = c.RegisterFlagCompletionFunc("host", o.complete(clientNodes))
	return c
}
