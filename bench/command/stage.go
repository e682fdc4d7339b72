package command

import (
	"os"

	"github.com/spf13/cobra"

	"rfs/bench/internal/stagein"
	"rfs/internal/cli"
)

func newStage() *cobra.Command {
	o := stagein.Options{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "stage",
		Short: "Count the payload of a first and a second stage-in",
		Long: `Run a cluster (ec:4+2) with two mounts, and keep what is staged in. A job stages a data set in and ends, and a second job stages it in on the
other mount. Then several jobs stage in a new data set at the same time. The table has the bytes that the targets have written, with parity.`,
		Example: "  rfs-bench stage\n  rfs-bench stage --mib 4096 --files 100000 --jobs 32",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if o.Files < 1 || o.MiB < 1 || o.Jobs < 1 {
				return cli.Usage("stage: --files, --mib and --jobs are at least 1")
			}
			if o.Command, err = rfsBeside(o.Command); err != nil {
				return err
			}
			r, err := o.Measure(c.Context())
			return report(c, r, err, stagein.Table)
		},
	}
	c.Flags().IntVar(&o.MiB, "mib", 512, "MiB of the data set that is one file")
	c.Flags().IntVar(&o.Files, "files", 5000, "number of files of 4 KiB in the other data set")
	c.Flags().IntVar(&o.Jobs, "jobs", 8, "number of jobs that stage in at the same time")
	c.Flags().StringVar(&o.Command, "rfs", "", "`PATH` of rfs (default the one beside this program)")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the sources and the cluster's data in `DIR`")
	return c
}
