package main

import (
	"context"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/internal/base/when"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/placement"
)

func newClientKey(o *options) *cobra.Command {
	var dir string
	var ttl time.Duration
	c := &cobra.Command{
		Use: "key NAME...", Short: "Make a key for each compute node, which can be revoked alone",
		Long: `Write the file NAME.key for each name. Copy it to /etc/rfs/cluster.key on its node. The key has the role "client".

The keys are derived from this host's member key, so the servers' files do not change. They end when that key is
retired. To renew a key, make it again under the same name in an empty DIR: running mounts go on with the new file.`,
		Example:           "  rfs client key --dir keys node{001..512}\n  rfs client key --ttl 30d guest1",
		Args:              cli.Args(cobra.MinimumNArgs(1)),
		ValidArgsFunction: o.complete(clientNodes),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, names []string) error {
			if c.Flags().Changed("ttl") && ttl <= 0 {
				return cli.Usage("--ttl must be more than 0: leave it out for keys that never expire")
			}
			if slices.Contains([]string{"add", "export", "list", "ls", "retire", "revoke", "revoked", "rm"}, names[0]) {
				return cli.Usage("%q would be the name of a new key: did you mean `rfs client revoke`, `rfs client revoked` or `rfsd cluster key`?", names[0])
			}
			keys, err := admin.MakeKeys(ctx, cl, names, dir, ttl)
			return answer(o, c, keys, err, admin.ShowKeys)
		}),
	}
	c.Flags().StringVar(&dir, "dir", ".", "write the files into the local directory `DIR`")
	c.Flags().Var(when.Until(&ttl), "ttl", "the keys expire after `TIME`, like 12h or 30d (default: never)")
	_ = c.MarkFlagDirname("dir")
	return c
}

func newClientRevoke(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "revoke NAME...", Short: "Shut a node out by revoking its key",
		Long: `Revoke all keys that "rfs client key" has made under these names. Servers refuse them within seconds. Their sessions
end within a lease (meta.session_lease, 30 s by default), and lose the data that they had not written yet.

A revocation cannot be undone. To let the node in again, give it a key with another name.`,
		Example:           "  rfs client revoke node017",
		Args:              cli.Args(cobra.MinimumNArgs(1)),
		ValidArgsFunction: o.complete(keysInUse),
		RunE: o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, names []string) error {
			all, err := admin.Revoke(ctx, cl, names)
			return answer(o, c, all, err, admin.ShowRevocations)
		}),
	}
}

func keysInUse(ctx context.Context, cl *node.Cluster) (names []string) {
	all, _ := cl.Meta.Sessions(ctx)
	for i := range all {
		if all[i].Key != "" {
			names = append(names, all[i].Key)
		}
	}
	return names
}

func newClientRevoked(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "revoked", Short: "List the names of the revoked keys",
		Example: "  rfs client revoked", Args: cli.Args(cobra.NoArgs),
		RunE: o.withMap(func(_ context.Context, c *cobra.Command, _ *node.Cluster, m *placement.Map, _ []string) error {
			return o.print(c.OutOrStdout(), append([]string{}, m.RevokedKeys...), func(w io.Writer) {
				for _, name := range m.RevokedKeys {
					fmt.Fprintln(w, name)
				}
			})
		}),
	}
}
