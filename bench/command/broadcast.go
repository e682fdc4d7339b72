package command

import (
	"cmp"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"rfs/bench/internal/broadcast"
	"rfs/internal/cli"
)

func newBroadcast() *cobra.Command {
	o := broadcast.Options{Progress: os.Stderr}
	c := &cobra.Command{
		Use:   "broadcast",
		Short: "Measure rfs job broadcast beside plain reads, on nodes in network namespaces",
		Long: `Run a cluster (ec:4+2) and nodes with caches in network namespaces. Each node has a link of one speed, and all servers share another.
The caches are filled with a large file and with many small ones: by one node, by all nodes with "rfs cache warm", and by a broadcast,
also with a slow node and with one that is killed. The table has the times, and the bytes that have left the servers.

It needs root, and the programs ip, tc and nsenter.`,
		Example: "  rfs-bench broadcast\n  rfs-bench broadcast --nodes 16 --mib 1024 --mbit 1000 --dir /local/nvme",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			self, _ := os.Executable()
			if o.Programs, err = filepath.Abs(cmp.Or(o.Programs, filepath.Dir(self))); err == nil {
				o.Dir, err = filepath.Abs(o.Dir)
			}
			if err = cmp.Or(err, o.Check()); err != nil {
				return err
			}
			r, err := o.Measure(c.Context())
			return report(c, r, err, broadcast.Table)
		},
	}
	c.Flags().IntVar(&o.Nodes, "nodes", 8, "number of nodes")
	c.Flags().IntVar(&o.MiB, "mib", 256, "MiB of the large file; each node's cache takes as much")
	c.Flags().IntVar(&o.Files, "files", 4000, "number of small files")
	c.Flags().IntVar(&o.Mbit, "mbit", 200, "speed of each link in Mbit/s")
	c.Flags().StringVar(&o.Programs, "programs", "", "`DIR` with rfs and rfsd (default that of this program)")
	c.Flags().StringVar(&o.Dir, "dir", "/dev/shm", "keep the targets and the caches in `DIR`")
	return c
}
