package main

import (
	"context"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/raftmeta/session"
)

func newMeta(o *options) *cobra.Command {
	c := &cobra.Command{Use: "meta", Short: "List, add, remove and back up metadata replicas and groups", Example: "  rfs meta members\n  rfs meta add node4:7440\n  rfs meta backup /backup/rfs-meta"}
	c.AddCommand(newMetaMembers(o), newMetaAdd(o), newMetaRemove(o), newMetaLead(o), newMetaGroup(o))
	c.AddCommand(newMetaBackup(o), newMetaResetClock(o))
	return c
}

func newMetaMembers(o *options) *cobra.Command {
	return o.inGroup(&cobra.Command{
		Use: "members", Aliases: []string{"ls"}, Short: "List the metadata replicas",
		Long: `List the metadata replicas and their problems. A replica that does not answer, or has lost its
store, stays a member until "rfs meta remove". Until then it counts for the majority that the others need.`,
		Example: "  rfs meta members --json\n  rfs meta members --group 2", Args: cli.Args(cobra.NoArgs),
	}, func(ctx context.Context, c *cobra.Command, meta *session.Client, group uint32, _ []string) error {
		members, err := admin.Members(ctx, meta, group)
		return answer(o, c, members, err, admin.ShowMembers)
	})
}

func newMetaAdd(o *options) *cobra.Command {
	return o.inGroup(&cobra.Command{
		Use:   "add HOST:PORT",
		Short: "Add a metadata replica",
		Long: `Add the metadata replica at HOST:PORT. An rfsd with the role "meta" and an empty meta.dir must be
running there, and belong to no cluster yet. The replica copies the metadata first, and then votes.
The command returns when the replica votes. If it was interrupted, run it again.

With --group, any rfsd with the role "meta" will do, whatever replicas of other groups it has.`,
		Example: "  rfs meta add node4:7440 --timeout 10m\n  rfs meta add --group 2 node4:7440",
		Args:    cli.Args(cobra.ExactArgs(1)),
	}, func(ctx context.Context, c *cobra.Command, meta *session.Client, group uint32, args []string) error {
		addr, err := hostArg(c, args[0])
		if err != nil {
			return err
		}
		id, err := meta.AddMember(ctx, addr)
		if group != 0 {
			return confirm(c, err, "replica %d of metadata group %d at %s votes", id, group, args[0])
		}
		return confirm(c, err, "metadata replica %d at %s votes; add its address to cluster.meta in every rfsd.toml and to meta in every client.toml", id, args[0])
	})
}

func newMetaRemove(o *options) *cobra.Command {
	return o.inGroup(&cobra.Command{
		Use:   "remove ID",
		Short: "Remove a metadata replica",
		Long: `Remove the replica with the number ID, as "rfs meta members" shows it. Delete the content of its
meta.dir afterwards, but for the directories group-N of other groups: no cluster can use it again.

Each metadata group numbers its own replicas. The host deletes a replica that is removed with --group.

The command fails if fewer than a majority of the other replicas answer, because the file system would stop for good.`,
		Example: "  rfs meta remove 2\n  rfs meta remove --group 3 1",
		Args:    cli.Args(cobra.ExactArgs(1)),
	}, func(ctx context.Context, c *cobra.Command, meta *session.Client, group uint32, args []string) error {
		id, err := strconv.ParseUint(args[0], 10, 64)
		if err != nil || id == 0 {
			return cli.Usage("meta remove %s: want a replica's number: `rfs meta members` lists them", args[0])
		}
		if group != 0 {
			return confirm(c, meta.RemoveMember(ctx, id), "replica %d of metadata group %d is removed", id, group)
		}
		return confirm(c, meta.RemoveMember(ctx, id), "metadata replica %d is removed", id)
	})
}

func newMetaLead(o *options) *cobra.Command {
	return o.inGroup(&cobra.Command{
		Use:   "lead HOST:PORT",
		Short: "Make a metadata replica the leader",
		Long: `Have the leader hand over to the replica at HOST:PORT, for example before work on the leader's host.
Sessions and locks stay. A further group returns to its usual leader after an hour.`,
		Example: "  rfs meta lead node2:7440\n  rfs meta lead --group 2 node4:7440",
		Args:    cli.Args(cobra.ExactArgs(1)),
	}, func(ctx context.Context, c *cobra.Command, meta *session.Client, _ uint32, args []string) error {
		addr, err := hostArg(c, args[0])
		if err != nil {
			return err
		}
		return confirm(c, meta.MoveLeader(ctx, addr), "the metadata replica at %s leads", args[0])
	})
}

func newMetaResetClock(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "reset-clock",
		Short: "Reset the clock of truncations after a host's clock ran ahead",
		Long: `Set the clock of truncations to the present time. If a host's clock was far ahead, this clock followed it.
"rfs status" then says so, and no file can be truncated until the wrong time has come.

Correct the host's clock first. Files that the host wrote with the wrong clock need care: if such a file is truncated
and then extended, its old bytes come back where zeros belong. A file that was truncated while the clock was ahead
can lose what is written behind its end from now on. Copy both kinds of files, and remove the originals.

A cluster with one metadata replica distrusts a jump of its clock, and an outage looks like one. This command confirms
that the replica's clock is right. Spaces of jobs that are overdue by that clock then end at once.`,
		Example: "  rfs meta reset-clock",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			return confirm(c, cl.Meta.ResetClock(ctx), "the clock of truncations shows the present time")
		}),
	}
}

func newMetaBackup(o *options) *cobra.Command {
	var days uint16
	c := &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the metadata to a file",
		Long: `Copy all names, attributes, layouts and the cluster map to FILE, as they are at one moment. The file system
stays in use during the backup. The backup holds no file contents. It replaces FILE once it is complete, and only
its owner can read it.

If a majority of the metadata replicas is ever lost, "rfsd cluster recover --from FILE" makes a replica from the backup.

Small files share packs, which the cluster rewrites when most of their files are gone. It keeps the old packs that the
backup needs for --days. An older backup can lack small files.`,
		Example: "  rfs meta backup /backup/rfs-meta-$(date +%a)",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cluster *node.Cluster, args []string) error {
			leader, err := cluster.Meta.LeaderStatus(ctx)
			if err != nil {
				return err
			}
			var res admin.BackupResult
			length := time.Duration(days) * 24 * time.Hour
			kept, err := cluster.Meta.KeepPacks(c.Context(), length, func() (err error) {
				progress := admin.NewProgress(c.ErrOrStderr(), "files", o.json)
				res, err = admin.Backup(c.Context(), cluster, args[0], leader.Inodes, progress)
				return err
			})
			return answer(o, c, res, err, func(w io.Writer, res admin.BackupResult) {
				fmt.Fprintf(w, "the metadata is in %s: %d keys, %s\n", res.File, res.Keys, cli.Bytes(res.Bytes))
				if !kept && days > 0 {
					fmt.Fprintln(w, `a restore can lack small files: run "rfs cluster upgrade", and back up again`)
				}
			})
		}),
	}
	c.Flags().Uint16Var(&days, "days", 7, "keep the backup's small files for `N` days; 0 frees those of all backups")
	return c
}
