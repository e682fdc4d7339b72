package main

import (
	"context"
	"io"

	"github.com/spf13/cobra"

	"rfs/internal/admin"
)

func newLs(o *options) *cobra.Command {
	var long bool
	c := &cobra.Command{
		Use:     "ls [PATH...]",
		Short:   "List directories and files",
		Example: "  rfs ls -l /jobs\n  rfs ls --json / | jq '.[].name'",
		RunE: func(c *cobra.Command, args []string) error {
			if len(args) == 0 {
				args = []string{"/"}
			}
			all := []admin.Entry{}
			if err := o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, p string) error {
				es, err := admin.List(ctx, fs, p)
				all = append(all, es...)
				return err
			}); err != nil {
				return err
			}
			return o.print(c.OutOrStdout(), all, func(w io.Writer) { admin.ShowEntries(w, all, long) })
		},
	}
	c.Flags().BoolVarP(&long, "long", "l", false, "show modes, owners, sizes and times")
	return c
}
