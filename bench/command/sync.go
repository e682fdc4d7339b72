package command

import (
	"os"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench/internal/sitesync"
	"rfs/internal/base/child"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newSync() *cobra.Command {
	o := sitesync.Options{Progress: os.Stderr}
	var mbit int64
	c := &cobra.Command{
		Use:   "sync",
		Short: "Measure rfs sync between two clusters, beside rsync",
		Long: `Run two clusters in network namespaces of their own, with a link between them. The table has the time and the link's bytes of a first
sync, and of those after a small change: of 10 files among many, of one MiB in a large file, of a directory's name. "rsync -a" between the two mounts
stands beside them. Then the link gets a delay, a rate and breaks, and the table says how much of it a sync fills.

The command needs root, rsync, and the programs rfs and rfsd beside this one or on PATH. A size of 0 leaves its part out.`,
		Example: "  rfs-bench sync\n  rfs-bench sync --files 1000000 --mib 8192 --dir /local/nvme",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if o.Rate = mbit * 1e6 / 8; min(o.Files, o.MiB, o.LinkMiB) < 0 || mbit < 1 || mbit > 1e6 || o.RoundTrip < time.Millisecond {
				return cli.Usage("sync: sizes are at least 0, --mbit is 1 to 1000000, and --round-trip is at least 1ms")
			}
			if o.Command, err = child.Find("rfs"); err != nil {
				return err
			}
			if o.Daemon, err = child.Find("rfsd"); err != nil {
				return err
			}
			r, err := o.Measure(c.Context())
			return report(c, r, err, sitesync.Table)
		},
	}
	c.Flags().IntVar(&o.Files, "files", 50_000, "number of small files")
	c.Flags().IntVar(&o.MiB, "mib", 1024, "MiB of the large file")
	c.Flags().IntVar(&o.LinkMiB, "link-mib", 1024, "MiB that cross the long link")
	c.Flags().Int64Var(&mbit, "mbit", 500, "rate of the long link in Mbit/s")
	c.Flags().Var(when.Span(&o.RoundTrip, 50*time.Millisecond), "round-trip", "`TIME` of a round trip on the long link")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the clusters' data in `DIR`")
	return c
}
