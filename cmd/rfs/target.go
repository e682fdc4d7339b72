package main

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/chunkstore"
	"rfs/cmd/internal/admin"
	"rfs/fsck"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

func newTarget(o *options) *cobra.Command {
	c := &cobra.Command{Use: "target", Short: "List, check, scrub, drain, give up and remove targets", Example: "  rfs target ls\n  rfs target drain node3/t1"}
	c.AddCommand(&cobra.Command{
		Use: "ls", Short: "List the targets", Example: "  rfs target ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: o.withMap(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, _ []string) error {
			list, err := admin.Targets(ctx, cl, m)
			return answer(o, c, list, err, admin.ShowTargets)
		}),
	}, newTargetCheck(o), newTargetScrub(o), newTargetDrain(o), newTargetLost(o), &cobra.Command{
		Use:   "rm TARGET",
		Short: "Remove a target that was drained",
		Long: `Remove a target from the cluster. It must hold no slots: drain it first. A node is removed
with its last target.`,
		Example: "  rfs target rm node3/t1",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withTarget(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, t *placement.Target) error {
			return admin.RemoveTarget(ctx, cl, m, t, func() { fmt.Fprintf(c.OutOrStdout(), "target %s is removed\n", m.TargetNames()[t.ID]) })
		}),
	})
	return c
}

func newTargetDrain(o *options) *cobra.Command {
	var undo bool
	c := &cobra.Command{
		Use:   "drain TARGET",
		Short: "Move all data off a target",
		Long: `Start to move all slots of a target to other targets. If the target is down, the other targets
rebuild its shards. The drain runs in the background. It is done when "rfs target ls" shows 0 slots
for the target; "rfs target rm" can then remove it.`,
		Example: "  rfs target drain node3/t1\n  rfs target drain --undo node3/t1",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withTarget(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, t *placement.Target) error {
			err := cl.Meta.Drain(ctx, t.ID, undo)
			if undo {
				return confirm(c, err, "target %s stays in use", m.TargetNames()[t.ID])
			}
			return confirm(c, err, "target %s is draining: `rfs target ls` shows how many slots it still has", m.TargetNames()[t.ID])
		}),
	}
	c.Flags().BoolVar(&undo, "undo", false, "stop the drain and keep the target")
	return c
}

func newTargetLost(o *options) *cobra.Command {
	var yes bool
	var cfg fsck.Config
	c := &cobra.Command{
		Use:   "lost TARGET",
		Short: "Give up a target for which slots wait",
		Long: `Declare that a target which is down will never come back. A slot waits without a limit for a target
that may have the last copy of synced bytes, and "rfs status" names it. Bring it back if you can.

The command first lists the files with bytes in these slots. Without --yes it changes nothing, and
exits with 2. With --yes the slots go on without the target. Reads of these bytes then fail, and
"rfs status" is critical until the files are restored or removed: see "rfs damaged --help".

An ordinary dead disk does not need this command: the other targets rebuild its data by themselves.`,
		Example: "  rfs target lost node3/t1\n  rfs target lost --yes --json node3/t1 | jq -r '.files[]' >lost.txt",
		Args:    cli.Args(cobra.ExactArgs(1)), ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withTarget(func(_ context.Context, c *cobra.Command, cl *node.Cluster, m *placement.Map, t *placement.Target) error {
			loss, err := admin.CostOfLoss(c.Context(), cl, m, t, cfg, c.ErrOrStderr(), o.json)
			if err == nil && yes {
				err, loss.Declared = cl.Meta.DeclareLost(c.Context(), t.ID), true
			}
			if err := answer(o, c, loss, err, admin.ShowLoss); err != nil || loss.Declared {
				return err
			}
			return cli.Usage("target lost: nothing was changed: add --yes to give %s up", loss.Target)
		}),
	}
	c.Flags().BoolVar(&yes, "yes", false, "give the target up")
	c.Flags().StringVar(&cfg.TempDir, "tmp-dir", "", "`DIR` for temporary files, as for rfs fsck")
	_ = c.MarkFlagDirname("tmp-dir")
	return c
}

func newTargetScrub(o *options) *cobra.Command {
	var all, wait, report bool
	c := &cobra.Command{
		Use:   "scrub [TARGET]...",
		Short: "Read and check all data of targets now",
		Long: `Have targets read all that they store now, and compare it with its checksums. Bad data is rebuilt
from the other targets. The targets stay in use: the scrub pauses while they have requests. Without
this command, each target does the same by itself, spread over 30 days.

The scrub runs in the background. With --wait the command shows its progress and ends with it. After
an interrupt, run the command again: it continues with the scrub that is under way.

With --report no scrub begins. The command shows how far the targets are, and the files in which their last scrubs found damage.

The exit code is 5 if data was bad and could not be repaired.`,
		Example: "  rfs target scrub --wait node3/nvme1\n  rfs target scrub --all\n  rfs target scrub --report", ValidArgsFunction: o.complete(inMap(targetNames)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			if report && wait {
				return cli.Usage("target scrub: --report begins no scrub that --wait could wait for")
			}
			if all && len(args) > 0 || !all && !report && len(args) == 0 {
				return cli.Usage("target scrub: name the targets, or give --all")
			}
			list, m, err := admin.Scrub(ctx, cl, args, report)
			if err == nil && wait {
				p := admin.NewProgress(c.ErrOrStderr(), "targets", o.json)
				err = admin.WaitForScrubs(c.Context(), cl, m, list, p)
				p.End(err)
			}
			if err != nil {
				return err
			}
			admin.NameFiles(c.Context(), cl, list)
			return cmp.Or(answer(o, c, list, nil, admin.ShowScrubs), admin.ScrubError(list, wait))
		}),
	}
	c.Flags().BoolVar(&all, "all", false, "scrub all targets of the cluster")
	c.Flags().BoolVar(&report, "report", false, "show what the last scrubs found, and begin none")
	c.Flags().BoolVar(&wait, "wait", false, "show the progress, and return when the scrub has ended")
	return c
}

func newTargetCheck(o *options) *cobra.Command {
	var opts chunkstore.CheckOptions
	var rebuild, quick bool
	c := &cobra.Command{
		Use:   "check DIR",
		Short: "Check the directory of a stopped target",
		Long: `Check the store in DIR. No rfsd may have it open. The check compares the index with the lists of
free blocks, reads the catalog, which is a second copy of the index, and compares all data with its
checksums. A store of format 1 has headers in place of the catalog. The check does not change bad
data: the cluster rebuilds that from the other shards when it is read.

If the index itself cannot be read, --rebuild makes a new one from the catalog and the log. The
daemon then compares the target with its peers before it serves it again.

The exit code is 5 if the check finds damage. Leftovers of a crash are no damage.`,
		Example: "  rfs target check /srv/rfs/nvme1\n  rfs target check --rebuild /srv/rfs/nvme1",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			opts.Data = !quick
			p := admin.NewProgress(c.ErrOrStderr(), "targets", o.json)
			r, err := admin.CheckTarget(c.Context(), args[0], opts, rebuild, p)
			p.End(err)
			if err := answer(o, c, r, err, admin.ShowCheck); err != nil {
				return err
			}
			if !r.OK() {
				return fmt.Errorf("target %s: %d bad index entries, %d bad headers, %d bad blocks: %w", args[0],
					r.BadIndex+r.BadSlots+r.Overlaps, r.BadHeaders, r.BadBlocks, rfs.ErrCorrupt)
			}
			return nil
		},
	}
	c.Flags().BoolVar(&quick, "quick", false, "check only the index and the catalog, not the data")
	c.Flags().BoolVar(&opts.Repair, "repair", false, "have a damaged catalog written anew from the index")
	c.Flags().BoolVar(&rebuild, "rebuild", false, "make a new index from the catalog and the log")
	return c
}
