package main

import (
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/chunkstore"
	"rfs/internal/admin"
	"rfs/internal/cli"
)

func newTargetCheck(o *options) *cobra.Command {
	var opts chunkstore.CheckOptions
	var rebuild, quick bool
	c := &cobra.Command{
		Use:   "check DIR",
		Short: "Check the directory of a stopped target",
		Long: `Check the store in DIR. No rfsd may have it open. The check compares the index with the headers
on the disk, and all data with its checksums. It does not change bad data: the cluster rebuilds
that from the other shards when it is read.

If the index itself cannot be read, --rebuild makes a new one from the headers on the disk. The
daemon then compares the target with its peers before it serves it again.

The exit code is 5 if the check finds damage. Leftovers of a crash are no damage.`,
		Example: "  rfs target check /srv/rfs/nvme1\n  rfs target check --rebuild /srv/rfs/nvme1",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			opts.Data = !quick
			p := admin.NewProgress(c.ErrOrStderr(), "targets", o.json)
			r, err := admin.CheckTarget(c.Context(), args[0], opts, rebuild, p)
			p.End(err)
			if err != nil {
				return err
			}
			if err := o.print(c.OutOrStdout(), r, func(w io.Writer) { admin.ShowCheck(w, r) }); err != nil {
				return err
			}
			if !r.OK() {
				return fmt.Errorf("target %s: %d bad index entries, %d bad headers, %d bad blocks: %w", args[0],
					r.BadIndex+r.BadSlots+r.Overlaps, r.BadHeaders, r.BadBlocks, rfs.ErrCorrupt)
			}
			return nil
		},
	}
	c.Flags().BoolVar(&quick, "quick", false, "check only the index and the headers, not the data")
	c.Flags().BoolVar(&opts.Repair, "repair", false, "rewrite bad headers from the index")
	c.Flags().BoolVar(&rebuild, "rebuild", false, "make a new index from the headers on the disk")
	return c
}
