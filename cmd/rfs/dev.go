package main

import (
	"net"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/demo"
	"rfs/cmd/internal/mountd"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/node"
	"rfs/raftmeta/attr"
)

func newDev() *cobra.Command {
	var o node.DevOptions
	var point, capacity string
	var s3 bool
	c := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster in one process, to try rfs",
		Long: `Run 3 metadata replicas and 7 storage nodes in one process until Ctrl-C, with a pool "default" of
ec:4+2. The cluster's data is in a temporary directory and removed at the end. With --dir it stays in
that directory, and the next "rfs dev" with the same --dir uses it again. With --mount the file system is mounted, too.

The command prints a line that sets RFS_CONFIG. With it the other rfs commands use this cluster. It also prints the address of the status page.

With --s3 it also runs the S3 gateway on loopback: the rfs-s3 that is beside this program, or on PATH. It gives you the root directory, so that you can
create buckets, makes a key for you, and prints the lines for "aws". The next start with the same --dir replaces that key.`,
		Example: `  rfs dev --mount /mnt/rfs
  rfs dev --s3 --mount /mnt/rfs
  rfs dev --groups 3 --mount /mnt/rfs
  rfs dev --dir /var/tmp/mycluster --targets 12 --scheme ec:8+2`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			size, err := config.ParseSize(capacity)
			if err != nil {
				return cli.Usage("--capacity: %w", err)
			}
			if o.Replicas < 1 || o.Targets < 1 {
				return cli.Usage("--replicas %d --targets %d: want 1 or more", o.Replicas, o.Targets)
			}
			if o.Groups < 1 || o.Groups > attr.MaxGroups {
				return cli.Usage("--groups %d: want 1 to %d", o.Groups, attr.MaxGroups)
			}
			o.Capacity = size.Bytes
			if !c.Flags().Changed("http") && !canListen(o.HTTP) { // the cluster itself needs no network, not even loopback
				o.HTTP = ""
			}
			verbose, _ := c.Flags().GetBool("verbose")
			o.Log = mountd.DevLog(verbose)
			return mountd.RunDev(c.Context(), c.OutOrStdout(), o, point, s3)
		},
	}
	c.Flags().StringVar(&o.Dir, "dir", "", "keep the data in `DIR` (default: a temporary directory)")
	c.Flags().StringVar(&point, "mount", "", "mount the file system on `DIR`")
	c.Flags().BoolVar(&s3, "s3", false, "run an S3 gateway, and print a key for it")
	c.Flags().StringVar(&o.HTTP, "http", "127.0.0.1:0", "serve the status page and /metrics at `HOST:PORT` (port 0: a free one; \"\": nowhere)")
	c.Flags().IntVar(&o.Replicas, "replicas", 3, "number of metadata replicas")
	c.Flags().IntVar(&o.Groups, "groups", 1, "number of metadata groups, each with replicas in the same daemons")
	c.Flags().IntVar(&o.Targets, "targets", 7, "number of storage nodes, each with one target")
	c.Flags().StringVar(&o.Scheme, "scheme", "ec:4+2", "scheme of the pool")
	c.Flags().StringVar(&capacity, "capacity", "0", "`SIZE` of each target (default: a share of the free space)")
	return c
}

func canListen(address string) bool {
	l, err := net.Listen("tcp", address)
	return err == nil && l.Close() == nil
}

func newDemo() *cobra.Command {
	var o demo.Options
	c := &cobra.Command{
		Use:   "demo",
		Short: "Copy real files into a new cluster, lose two targets, verify everything",
		Long: `Run a cluster in this process (as "rfs dev" does) and mount it. Copy a source tree and one big file
into it and verify every checksum. Stop two of the seven targets, verify everything again, and write
more. Print the time of each step. The demo removes everything that it made, also after Ctrl-C.`,
		Example: "  rfs demo\n  rfs demo --source ~/src --mib 256",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			verbose, _ := c.Flags().GetBool("verbose")
			o.JSON, _ = c.Flags().GetBool("json")
			return o.Run(c.Context(), c.OutOrStdout(), verbose)
		},
	}
	c.Flags().StringVar(&o.Source, "source", "", "copy the tree in `DIR` (default: Go's source, else /usr/share/doc or /usr/bin)")
	c.Flags().Int64Var(&o.MiB, "mib", 1024, "size of the big file in MiB")
	c.Flags().IntVarP(&o.Workers, "jobs", "j", 8, "number of files to copy at once")
	c.Flags().StringVar(&o.Dir, "dir", "", "keep the cluster's data in `DIR` during the demo (default: memory if there is enough, else the disk)")
	return c
}
