package main

import (
	"context"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/raftmeta/attr"
)

func newClients(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "client", Short: "List and evict clients, and make and revoke their keys",
		Example: "  rfs client ls\n  rfs client evict node17",
	}
	c.AddCommand(&cobra.Command{
		Use: "ls", Short: "List the clients: mounts, and commands that copy files",
		Long: `List the sessions of all clients, with the numbers of their open files, directories and locks. "silent" is the
time since the client's last message. A client that is silent for long is cut off or dead. Its session ends when its
lease is over (meta.session_lease, 30 s by default), or at once with "rfs client evict".
"version" shows which nodes still need "rfs mount --upgrade". It is empty for releases before 0.5.
"key" is the name of a key from "rfs client key". It is empty for a shared key.`,
		Example: "  rfs client ls\n  rfs client ls --json", Args: cli.Args(cobra.NoArgs),
		RunE: listing(o, admin.ShowClients, func(ctx context.Context, cl *node.Cluster) ([]attr.SessionInfo, error) {
			return cl.Meta.Sessions(ctx)
		}),
	}, &cobra.Command{
		Use:   "evict NODE|SESSION",
		Short: "End the clients of a node at once, without waiting for their leases",
		Long: `End all sessions of a compute node, or the one session with the number that "rfs client ls" shows. Other clients
can use its open and locked files at once. When the command returns, the storage targets refuse all later writes
of the ended clients.

The command is for nodes that are dead or cut off. A client that still runs loses the data that it had not written
yet. Its mount returns errors until it is unmounted and mounted again.`,
		Example:           "  rfs client evict node17\n  rfs client evict 4711",
		Args:              cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(clientNodes),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
			found, err := admin.Evict(ctx, cl, args[0])
			return answer(o, c, found, err, admin.ShowEvicted)
		}),
	})
	c.AddCommand(newClientKey(o), newClientRevoke(o), newClientRevoked(o))
	return c
}
