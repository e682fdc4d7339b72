package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
)

func newDu(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "du [PATH...]", Short: "Sum up the files below directories",
		Long: `Print the sum of the sizes of all files below each PATH, and how many files and directories there are.

The answer for a directory with a quota comes at once, from the counters of its quota. Other directories are read. To have a
directory counted without a limit, give it a quota of 0 ("rfs quota set DIR").`,
		Example: "  rfs du /jobs/4711\n  rfs du --json /home/ada | jq '.[0].bytes'",
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				args = []string{"/"}
			}
			sums := []admin.TreeSize{}
			if err := o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, p string) error {
				sum, err := admin.SizeOfTree(ctx, fs, p)
				sums = append(sums, sum)
				return err
			}); err != nil {
				return err
			}
			return o.print(c.OutOrStdout(), sums, func(w io.Writer) { admin.ShowTreeSizes(w, sums) })
		},
	}
}
