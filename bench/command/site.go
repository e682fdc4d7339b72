package command

import (
	"time"

	"github.com/spf13/cobra"

	"rfs/bench/internal/site"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newSite() *cobra.Command {
	var o site.Options
	c := &cobra.Command{
		Use:   "site",
		Short: "Measure thousands of clients, a storm from one job, and a quiet user beside it",
		Long: `Start three metadata replicas and a server with six targets as processes on this machine, and connect --clients
clients to them by TCP. Each client has a session and connections of its own, like a mount, but no FUSE.

    idle        what a client that does nothing costs the leader and the server
    commands    chmod by 256 callers, each one a Raft command
    changes     8 clients make files in delegated directories
    start       --busy clients look through the same tree of 73 directories
    stats       a storm: --busy clients ask for attributes at full speed, while another user lists, writes and reads
    creates     the same beside a storm of new files
    syncs       the same beside writes of 4 KiB, each with an fsync
    streams     the same beside reads of 1 MiB, and writes of 4 MiB by every eighth client
    limit       how soon "rfs job limit" slows --busy clients to a quarter of their rate
    quota       all clients reserve space under one quota, and 8 of them go on to 16 GiB
    overload    all clients offer ten times the commands that the replicas can carry
    fabric      what idle clients cost a server on a simulated RDMA device, in this process

Clients and daemons share this machine's processors. So the quiet user also works on a control: a second cluster
without any load. Its delay there is due to the machine, and not to queues in rfs.

With --beside, the daemons of another release take the same loads from this release's clients, and the table gets ratios.
The command needs rfs and rfsd beside this program or on PATH. 10000 clients take about 10 GB of memory.`,
		Example: `  rfs-bench site
  rfs-bench site --clients 100,1000,10000 --only idle,quota,fabric
  rfs-bench site --only stats,overload --beside /opt/rfs-0.3/bin`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			o.Progress = c.ErrOrStderr()
			r, err := o.Measure(c.Context())
			return report(c, r, err, site.Table)
		},
	}
	f := c.Flags()
	f.StringSliceVar(&o.Only, "only", nil, "run only these `ROWS`")
	f.IntSliceVar(&o.Clients, "clients", []int{1000}, "measure a site with each of these `NUMBERS` of clients")
	f.IntVar(&o.Busy, "busy", 1000, "at most this `NUMBER` of clients take part in a start, a storm or a limit")
	f.IntVar(&o.Links, "links", 1, "`NUMBER` of TCP connections from a client to each daemon; a mount has 4")
	f.Var(when.Span(&o.Time, 5*time.Second), "time", "measure each rate for `TIME`")
	f.Var(when.Span(&o.Overload, 40*time.Second), "overload", "overload the replicas for `TIME`; a session's lease is 30s")
	f.StringVar(&o.Beside, "beside", "", "also measure the rfsd of another release in `DIR`")
	f.StringVar(&o.Dir, "dir", "", "keep the clusters below `DIR` (default $TMPDIR)")
	_ = c.RegisterFlagCompletionFunc("only", cobra.FixedCompletions(site.Names(), cobra.ShellCompDirectiveNoFileComp))
	_ = c.MarkFlagDirname("beside")
	_ = c.MarkFlagDirname("dir")
	return c
}

func newSiteWorker() *cobra.Command {
	return &cobra.Command{
		Use:    site.WorkerCommand,
		Hidden: true,
		Args:   cli.Args(cobra.NoArgs),
		RunE:   func(c *cobra.Command, _ []string) error { return site.Work(c.Context()) },
	}
}
