package main

import (
	"cmp"
	"context"
	"io"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/fsck"
	"rfs/internal/cli"
	"rfs/node"
)

func newFsck(o *options) *cobra.Command {
	var cfg fsck.Config
	var accept bool
	c := &cobra.Command{
		Use:   "fsck",
		Short: "Check names, sizes and links against the data on the targets",
		Long: `Compare what the metadata says of all files with what the targets have: names without files, files
without names, wrong sizes and link counts, missing and lost shards, and data of files that do not
exist. It reads no file contents: "rfs target scrub" does that.

The file system stays in use. What looks wrong is looked at again some seconds later, so that writes
and deletions under way are not reported. The check changes no file, and says what --repair would do.

--repair rebuilds missing shards, corrects sizes and counts, puts files without a name into
/lost+found, and deletes data of files that do not exist. It deletes nothing that a name stands for.
Files in the trash that no path reaches get a directory in /lost+found, where "rfs trash" finds them.
After a recovery of the metadata from an old backup, run the check without --repair first: a newer
backup may still know the files whose data --repair would delete.

Files that have lost synced bytes, or are "doubtful" after "rfs target lost", make "rfs status" critical
until they are restored or removed. --accept-loss ends that alarm at once. Reads of their lost bytes
still fail, and "rfs damaged ls" still lists them.

Metadata groups are checked one after the other. A group that does not answer is left out with its data.

The check needs some 100 bytes for each file of the cluster in --tmp-dir.

With 100 million files it takes hours. With --state FILE it saves after every 4 million files how far it
is. Run the same command again after an interrupt, and it goes on from there: it reads the names anew, and
keeps what it had found in the data. FILE is removed when the check is complete. Without --state, it begins
anew, up to half a minute later.

Exit codes are those of fsck(8), added up: 0 no errors; 1 errors were repaired; 4 errors are left;
8 the check failed, or could not check everything. As always, 2 is wrong usage and 130 an interrupt.`,
		Example: "  rfs fsck\n  rfs fsck --repair\n  rfs fsck --state /var/tmp/rfs-fsck   # again after an interrupt: it goes on\n  rfs fsck --json | jq -r '.findings[] | select(.kind == \"lost\").path'",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cluster *node.Cluster, _ []string) error {
			r, err := admin.Fsck(c.Context(), ctx, cluster, cfg, c.ErrOrStderr(), o.json)
			if err != nil {
				return err
			}
			err = o.print(c.OutOrStdout(), r, func(w io.Writer) { r.Show(w, cfg.Repair) })
			if err == nil && accept {
				err = r.AcceptLoss(c.Context(), cluster, c.ErrOrStderr())
			}
			return cmp.Or(err, r.Err())
		}),
	}
	c.Flags().BoolVar(&cfg.Repair, "repair", false, "repair what is wrong")
	c.Flags().BoolVar(&accept, "accept-loss", false, "end the alarm about the files that are damaged now")
	c.Flags().StringVar(&cfg.TempDir, "tmp-dir", "", "`DIR` for temporary files (default $TMPDIR, else /tmp)")
	_ = c.MarkFlagDirname("tmp-dir")
	c.Flags().StringVar(&cfg.State, "state", "", "`FILE` that says how far the check is, so that it can go on after an interrupt")
	_ = c.MarkFlagFilename("state")
	return c
}
