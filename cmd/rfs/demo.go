package main

import (
	"github.com/spf13/cobra"

	"rfs/internal/cli"
	"rfs/internal/demo"
)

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
	c.Flags().StringVar(&o.Source, "source", "", "copy the tree in `DIR` (default: the source of the Go toolchain)")
	c.Flags().Int64Var(&o.MiB, "mib", 1024, "size of the big file in MiB")
	c.Flags().IntVarP(&o.Workers, "jobs", "j", 8, "number of files to copy at once")
	c.Flags().StringVar(&o.Dir, "dir", "", "keep the cluster's data in `DIR` during the demo (default: memory if there is enough, else the disk)")
	return c
}
