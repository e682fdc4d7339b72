package command

import (
	"cmp"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"rfs/bench/internal/subtrees"
	"rfs/internal/cli"
)

func newSubtrees() *cobra.Command {
	o := subtrees.Options{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "past",
		Short: "Measure rfs find, the trash, the stream of changes, clones and snapshots",
		Long: `Run a cluster with two mounts, and fill it with empty files, 1 000 in each directory. The table compares "rfs find" with find(1), a
client's queries with and without scans, and a job with and without a watch and a trash. It also shows how soon an event arrives, what clones
cost to make, read and change, and how long a snapshot holds writers up.`,
		Example: "  rfs-bench past\n  rfs-bench past --files 1000000 --mib 8192",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if o.Files < 1 || o.Rounds < 1 || o.MiB < 16 {
				return cli.Usage("past: --files and --rounds are at least 1, and --mib is at least 16")
			}
			if o.Command, err = rfsBeside(o.Command); err != nil {
				return err
			}
			r, err := o.Measure(c.Context())
			return report(c, r, err, subtrees.Table)
		},
	}
	c.Flags().IntVar(&o.Files, "files", 100_000, "number of files to scan; the job has a hundredth of them")
	c.Flags().IntVar(&o.MiB, "mib", 1024, "MiB of the file that is cloned")
	c.Flags().IntVar(&o.Rounds, "rounds", 5, "how often each comparison runs")
	c.Flags().StringVar(&o.Command, "rfs", "", "`PATH` of rfs (default the one beside this program)")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the cluster's data in `DIR`")
	return c
}

// rfsBeside returns the absolute path of the rfs binary. If none is given, it is in this program's directory.
func rfsBeside(given string) (string, error) {
	self, _ := os.Executable()
	return filepath.Abs(cmp.Or(given, filepath.Join(filepath.Dir(self), "rfs")))
}
