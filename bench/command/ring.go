package command

import (
	"os"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench"
	"rfs/internal/base/when"
	"rfs/internal/cli"
)

func newRing() *cobra.Command {
	o := bench.RingOptions{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "ring",
		Short: "Measure reads and writes that bypass FUSE, beside FUSE and their floor",
		Long: `Start a cluster (ec:4+2) with its stores in memory, and mount it. One program then writes and reads a file in
pieces of 1 MiB, and reads 4 KiB at random: through FUSE, and through a ring that it shares with the mount.

The table shows the median round of each job, with the CPU time of all processes. The floor beside it is measured
in the same run. For 1 MiB it is the copies, checksums, parity and store that the design needs. For 4 KiB it is
one request of a FUSE file system that stores nothing, on one processor.`,
		Example: "  rfs-bench ring\n  rfs-bench ring --rounds 5 --mib 2048 --json",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			r, err := o.Measure(c.Context())
			return report(c, r, err, bench.RingTable)
		},
	}
	c.Flags().IntVar(&o.MiB, "mib", 1024, "MiB that the sequential jobs write and read; they take twice as much memory")
	c.Flags().IntVar(&o.Rounds, "rounds", 3, "number of times that all jobs run")
	c.Flags().Var(when.Span(&o.Limit, 2*time.Second), "limit", "end each random job after `TIME`")
	return c
}
