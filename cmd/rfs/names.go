package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/admin"
	"rfs/internal/cli"
)

func newMkdir(o *options) *cobra.Command {
	var parents bool
	var pool string
	c := &cobra.Command{
		Use:     "mkdir PATH...",
		Short:   "Create directories",
		Example: "  rfs mkdir -p /jobs/4711/out\n  rfs mkdir --pool wide /data",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			return o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, p string) error {
				return admin.MakeDir(ctx, fs, p, parents, pool)
			})
		},
	}
	c.Flags().BoolVarP(&parents, "parents", "p", false, "create missing parents, too, and accept a directory that exists")
	c.Flags().StringVar(&pool, "pool", "", "store new files in and below the directory in the pool `NAME`")
	_ = c.RegisterFlagCompletionFunc("pool", o.complete(inMap(poolNames)))
	return c
}

func newRm(o *options) *cobra.Command {
	var recursive, force bool
	c := &cobra.Command{
		Use:     "rm PATH...",
		Short:   "Remove files, and with -r directories",
		Example: "  rfs rm /jobs/4711/core\n  rfs rm -r /jobs/4711",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			return o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, p string) error {
				err := admin.Remove(ctx, fs, p, recursive)
				if force && errors.Is(err, rfs.ErrNotFound) {
					return nil
				}
				return err
			})
		},
	}
	c.Flags().BoolVarP(&recursive, "recursive", "r", false, "remove directories and everything below them")
	c.Flags().BoolVarP(&force, "force", "f", false, "ignore files that do not exist")
	return c
}
