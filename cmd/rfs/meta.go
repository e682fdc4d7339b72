package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
)

func newMeta(o *options) *cobra.Command {
	c := &cobra.Command{Use: "meta", Short: "List, add, remove and back up metadata replicas", Example: "  rfs meta members\n  rfs meta add node4:7440\n  rfs meta backup /backup/rfs-meta"}
	c.AddCommand(newMetaMembers(o), newMetaAdd(o), newMetaRemove(o), newMetaBackup(o), newMetaResetClock(o))
	return c
}

func newMetaMembers(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "members", Aliases: []string{"ls"}, Short: "List the metadata replicas",
		Long: `List the metadata replicas and their problems. A replica that does not answer, or has lost its
store, stays a member until "rfs meta remove". Until then it counts for the majority that the others need.`,
		Example: "  rfs meta members --json", Args: cli.Args(cobra.NoArgs),
		RunE: listing(o, admin.ShowMembers, admin.Members),
	}
}

func newMetaAdd(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "add HOST:PORT",
		Short: "Add a metadata replica",
		Long: `Add the metadata replica at HOST:PORT. An rfsd with the role "meta" and an empty meta.dir must be
running there, and belong to no cluster yet. The replica copies the metadata first, and then votes.
The command returns when the replica votes. If it was interrupted, run it again.`,
		Example: "  rfs meta add node4:7440 --timeout 10m",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			addr := node.ParseAddr(args[0])
			if _, _, err := net.SplitHostPort(addr.Address); addr.Network == "tcp" && err != nil {
				return cli.Usage("meta add: %w: want HOST:PORT", err)
			}
			id, err := cl.Meta.AddMember(ctx, addr)
			return confirm(c, err, "metadata replica %d at %s votes; add its address to cluster.meta in every rfsd.toml and to meta in every client.toml", id, args[0])
		}),
	}
}

func newMetaRemove(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "remove ID",
		Short: "Remove a metadata replica",
		Long: `Remove the replica with the number ID, as "rfs meta members" shows it. Delete the content of its
meta.dir afterwards: no cluster can use it again.

The command fails if fewer than a majority of the other replicas answer, because the file system would stop for good.`,
		Example: "  rfs meta remove 2",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			id, err := strconv.ParseUint(args[0], 10, 64)
			if err != nil || id == 0 {
				return cli.Usage("meta remove %s: want a replica's number: `rfs meta members` lists them", args[0])
			}
			return confirm(c, cl.Meta.RemoveMember(ctx, id), "metadata replica %d is removed", id)
		}),
	}
}

func newMetaResetClock(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "reset-clock",
		Short: "Reset the clock of truncations after a host's clock ran ahead",
		Long: `Set the clock of truncations to the present time. If a host's clock was far ahead, this clock followed it.
"rfs status" then says so, and no file can be truncated until the wrong time has come.

Correct the host's clock first. Files that the host wrote with the wrong clock need care: if such a file is truncated
and then extended, its old bytes come back where zeros belong. Copy these files and remove the originals.`,
		Example: "  rfs meta reset-clock",
		Args:    cli.Args(cobra.NoArgs),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			return confirm(c, cl.Meta.ResetClock(ctx), "the clock of truncations shows the present time")
		}),
	}
}

func newMetaBackup(o *options) *cobra.Command {
	return &cobra.Command{
		Use:   "backup FILE",
		Short: "Back up the metadata to a file",
		Long: `Copy all names, attributes, layouts and the cluster map to FILE, as they are at one moment. The file system
stays in use during the backup. The backup holds no file contents. It replaces FILE once it is complete, and only
its owner can read it.

If a majority of the metadata replicas is ever lost, "rfsd cluster recover --from FILE" makes a replica from the backup.`,
		Example: "  rfs meta backup /backup/rfs-meta-$(date +%a)",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cluster *node.Cluster, args []string) error {
			leader, err := cluster.Meta.LeaderStatus(ctx)
			if err != nil {
				return err
			}
			res, err := admin.Backup(c.Context(), cluster, args[0], leader.Inodes, admin.NewProgress(c.ErrOrStderr(), "files", o.json))
			return answer(o, c, res, err, func(w io.Writer, res admin.BackupResult) {
				fmt.Fprintf(w, "the metadata is in %s: %d keys, %s\n", res.File, res.Keys, cli.Bytes(res.Bytes))
			})
		}),
	}
}
