package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
	"rfs/internal/cli"
)

func newStat(o *options) *cobra.Command {
	var stripes int
	c := &cobra.Command{
		Use:   "stat PATH...",
		Short: "Show a file's attributes, its layout and the target of each shard",
		Example: `  rfs stat /jobs/4711/result.h5
  rfs stat --stripes 100 --json /jobs/4711/result.h5`,
		Args: cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			all := []admin.FileStatus{}
			if err := o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, p string) error {
				s, err := admin.StatFile(ctx, fs, p, stripes)
				all = append(all, s)
				return err
			}); err != nil {
				return err
			}
			return o.print(c.OutOrStdout(), all, func(w io.Writer) {
				for _, s := range all {
					s.Show(w)
				}
			})
		},
	}
	c.Flags().IntVar(&stripes, "stripes", 4, "show the targets of the first `N` stripes (-1: all)")
	return c
}
