package command

import (
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newGrowth() *cobra.Command {
	o := bench.GrowthOptions{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "growth",
		Short: "Measure a cluster as it fills: rates, memory, restart time",
		Long: `Run a cluster of one metadata daemon and six storage daemons, and fill it to each size in turn. A tenth of the files
have 4 KiB, the others are empty. The table shows for each size:

  - the rates that one client reaches with 32 workers; stat and get once more after the replica's cache has warmed up
  - the daemons' memory for each inode, shard and connection
  - the time from a restart of all daemons until a file can be read`,
		Example: "  rfs-bench growth\n  rfs-bench growth --sizes 10000,100000,1000000 --limit 1h --dir /var/tmp",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			r, err := o.Measure(c.Context())
			return report(c, r, err, bench.GrowthTable)
		},
	}
	self, _ := os.Executable()
	c.Flags().IntSliceVar(&o.Sizes, "sizes", []int{10_000, 100_000}, "numbers of files at which to measure")
	c.Flags().Var(when.Span(&o.Limit, 45*time.Second), "limit", "end each step after `TIME`, and count the files done by then")
	c.Flags().IntVar(&o.Clients, "clients", 32, "number of clients to connect, for the memory of a connection")
	c.Flags().StringVar(&o.Daemon, "rfsd", filepath.Join(filepath.Dir(self), "rfsd"), "`PATH` of rfsd")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the daemons' stores in `DIR`")
	return c
}
