package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/raftmeta/metapb"
)

func newStock(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "stock", Short: "Keep staged files for later jobs, and declare directories public",
		Long: `"rfs job stage-in" makes a clone of each file whose bytes the cluster has in its stock: the hashed files of the job's owner, the
copies that are kept of what that user has staged in, and the files of public directories. These commands take a member's cluster key.`,
		Example: "  rfs stock set --keep 7d\n  rfs stock public /genomes\n  rfs stock show",
	}
	c.AddCommand(newStockSet(o), newStockPublic(o), newStockPrivate(o), newStockShow(o))
	return c
}

func newStockSet(o *options) *cobra.Command {
	var keep time.Duration
	c := &cobra.Command{
		Use: "set --keep TIME", Short: "Set how long staged files are kept",
		Long: `Keep a copy of each file that is staged in, until nobody has staged it for TIME. The copy is a clone, so it takes space only when the
job has changed or removed its file. It counts for no quota. When space is short, these copies go first, and then the trash.`,
		Example: "  rfs stock set --keep 7d\n  rfs stock set --keep 0    # frees all copies, and keeps no more",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, args []string) error {
			if !c.Flags().Changed("keep") {
				return cli.Usage("stock set: say how long files are kept, like --keep 7d")
			}
			return o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
				if err := cl.Meta.SetStock(ctx, &metapb.SetStock{Keep: new(int64(keep))}); err != nil {
					return admin.Plain(err)
				}
				return o.showStock(ctx, c, cl, nil)
			})(c, args)
		},
	}
	c.Flags().Var(when.Span(&keep, 0), "keep", "keep a file for `TIME` after its last stage-in, like 7d; 0 frees all")
	return c
}

func newStockPublic(o *options) *cobra.Command {
	var quiet bool
	c := &cobra.Command{
		Use: "public DIR...", Short: "Let the stage-ins of all users clone the files of a directory",
		Long: `Declare DIR public, and hash the files below it that have no hash yet. Only files that everybody may read count, in directories
that everybody may list; an ACL excludes a file or directory. What is above DIR does not matter.

Run the command again after files have come or changed. It then reads only these.`,
		Example: "  rfs stock public /genomes /models",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			var all []admin.PublicDir
			err := o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, path string) error {
				r, err := admin.MakePublic(ctx, fs, path, c.ErrOrStderr(), quiet || o.json)
				all = append(all, r)
				return err
			})
			return answer(o, c, all, err, admin.ShowPublic)
		},
	}
	c.Flags().BoolVarP(&quiet, "quiet", "q", false, "show no progress")
	return c
}

func newStockPrivate(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "private DIR...", Short: "Declare that a directory is public no longer",
		Long:    `Let only the owners of the files below DIR clone them, unless a directory around it is public. Clones that exist stay.`,
		Example: "  rfs stock private /models",
		Args:    cli.Args(cobra.MinimumNArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			if err := o.withFiles(c, args, func(ctx context.Context, fs *admin.Files, path string) error {
				dir, err := fs.Walk(ctx, path)
				if err != nil {
					return err
				}
				return admin.Plain(fs.Cluster.Meta.SetStock(ctx, &metapb.SetStock{Private: []uint64{uint64(dir.Inode)}}))
			}); err != nil {
				return err
			}
			return o.withCluster(o.showStock)(c, nil)
		},
	}
}

func newStockShow(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "show", Short: "Show how much is kept, for how long, and which directories are public",
		Long:    `Show the settings of the stock, and the number and the sizes of the kept copies. These include copies that still share their bytes with files.`,
		Example: "  rfs stock show --json",
		Args:    cli.Args(cobra.NoArgs),
		RunE:    o.withCluster(o.showStock),
	}
}

func (o *options) showStock(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
	x, err := cl.Meta.Stock(ctx)
	return answer(o, c, admin.StockOf(x), admin.Plain(err), admin.ShowStock)
}
