package command

import (
	"os"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/placement"
)

func newHeal() *cobra.Command {
	o := bench.HealOptions{Progress: os.Stderr}
	var scheme string
	c := &cobra.Command{
		Use:   "heal",
		Short: "Measure how long lost data takes to be rebuilt, and what that costs clients",
		Long: `Lose a target of a cluster of rfs, and a brick of a GlusterFS volume (disperse 6, redundancy 2) if
GlusterFS is installed. The table shows the time until all data has its full protection again, first without clients
and then while clients read 4 KiB at random. Beside it are the latencies of these reads between the loss and the rebuild, and
during the rebuild. "Disks alone" is the rate, in MB/s, at which a rebuild could go if only the disks took time: fio reads 4 MiB (with
ec:4+2) and writes one for each lost MiB, bypassing the page cache.

The time begins when the file system is told that the target does not come back. The stores need
10 times the size that is lost. With --scheme replica:2 --targets 3 they need 4 times the size.

With --simulate the disks of rfs are in memory, and the files have data of which a block of 4 KiB takes 8 bytes there. So 100 GB can
be lost where there is no disk for them. All else is as always: each byte goes over the network, and is checked and protected. After
the rebuild random parts of the files are compared with what was written.`,
		Example: "  rfs-bench heal\n  rfs-bench heal --sizes 1024 --dir /var/tmp --only rfs\n  rfs-bench heal --sizes 10240 --dir /var/tmp --scheme replica:2 --targets 3 --rate 0\n  rfs-bench heal --sizes 100000 --simulate --scheme replica:2 --targets 3",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			var err error
			if o.Scheme, err = placement.ParseScheme(scheme); err != nil {
				return err
			}
			r, err := o.Measure(c.Context())
			return report(c, r, err, bench.HealTable)
		},
	}
	c.Flags().IntSliceVar(&o.Sizes, "sizes", []int{128, 512}, "MiB on the target that is lost")
	c.Flags().IntVar(&o.Rate, "rate", 200, "reads that the clients make in a second; 0: measure without clients only")
	c.Flags().StringVar(&scheme, "scheme", "ec:4+2", "protect the files of rfs by `SCHEME`")
	c.Flags().IntVar(&o.Targets, "targets", 8, "targets of rfs")
	c.Flags().BoolVar(&o.Simulate, "simulate", false, "keep the data of rfs in memory, on simulated disks")
	c.Flags().Var(when.Span(&o.Quiet, 10*time.Second), "quiet", "measure the latency without a rebuild for `TIME`")
	c.Flags().StringSliceVar(&o.Only, "only", nil, "measure only file systems whose names contain one of these `WORDS`")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the stores in `DIR`")
	return c
}
