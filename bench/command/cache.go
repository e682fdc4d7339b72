package command

import (
	"os"

	"github.com/spf13/cobra"

	"rfs/bench"
	"rfs/internal/cli"
)

func newCache() *cobra.Command {
	o := bench.CacheOptions{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "cache",
		Short: "Measure epochs from a cache on the local disk, beside that disk through null FUSE",
		Long: `Start a cluster (ec:4+2) with its stores in memory, and mount it with a cache in --dir. Programs write and read a large file
and many small ones. They then read them again on new mounts, by turns with a FUSE file system that has the same
bytes in one file in --dir, and does nothing else.

The table shows the round of each job with the median ratio, and how many READs the targets got.`,
		Example: "  rfs-bench cache --dir /local/nvme",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			r, err := o.Measure(c.Context())
			return report(c, r, err, bench.CacheTable)
		},
	}
	c.Flags().StringVar(&o.Dir, "dir", "", "a `DIR` on the local disk (default: that for temporary files)")
	c.Flags().IntVar(&o.MiB, "mib", 1024, "MiB of the large file; it takes twice as much of the disk, and up to four times as much memory")
	c.Flags().IntVar(&o.Files, "files", 8000, "number of small files")
	c.Flags().IntVar(&o.Rounds, "rounds", 5, "number of times that all jobs run")
	return c
}
