package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/internal/cli"
	"rfs/internal/config"
)

const keyHelp = `Write the id and the secret key of a new cluster to FILE. The file must not exist yet, and gets mode 0600. Copy it
to all servers. Every machine with this file is a member of the cluster, so give compute nodes a "client" key (below).

To change the key of a running cluster, "add" a new key to the file and copy the file to all machines that have it, in
any order. Daemons and mounts use it about ten seconds later. Then "retire" the old key, and copy the file again.

Each key has a role. With a "member" key a machine can be a server of the cluster and change the cluster. With a
"client" key it can only mount, copy files and show the cluster's state. "export --role client" writes a key file
for compute nodes. A "scheduler" key is for a batch system that does not run as root: it allows "rfs job" and "rfs
status", and gives no access to files. "rfs client key" makes a key for each compute node.`

func newKey() *cobra.Command {
	c := &cobra.Command{
		Use:     "key FILE",
		Short:   "Create the key file of a new cluster, or change the keys in one",
		Long:    keyHelp,
		Example: "  rfsd cluster key /etc/rfs/cluster.key\n  rfsd cluster key add /etc/rfs/cluster.key\n  rfsd cluster key retire /etc/rfs/cluster.key 5f0c77a1",
		Args:    cli.Args(cobra.ExactArgs(1)),
		RunE: func(c *cobra.Command, args []string) error {
			id := config.NewIdentity()
			if err := id.Write(args[0]); err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "%s has the key of cluster %v: copy the file to all servers\n", args[0], id.ID)
			return nil
		},
	}
	c.AddCommand(newKeyAdd(), newKeyLs(), newKeyRetire(), newKeyExport())
	return c
}

// withKeys runs do with the key file that the first argument names.
func withKeys(do func(*cobra.Command, config.Identity, []string) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		id, err := config.ReadKey(args[0])
		if err != nil {
			return err
		}
		return do(c, id, args)
	}
}

// roleFlag is the value of --role.
type roleFlag struct{ rfs.KeyRole }

func (r *roleFlag) String() string { return string(r.KeyRole) }
func (r *roleFlag) Type() string   { return "ROLE" }
func (r *roleFlag) Set(s string) error {
	r.KeyRole = rfs.KeyRole(s)
	if !slices.Contains(config.KeyRoles, r.KeyRole) {
		return fmt.Errorf("want one of %s", config.KeyRoles)
	}
	return nil
}

func addRole(c *cobra.Command, r *roleFlag) {
	c.Flags().Var(r, "role", "role of the key: member, client or scheduler")
	_ = c.RegisterFlagCompletionFunc("role", cobra.FixedCompletions([]string{string(rfs.KeyMember), string(rfs.KeyClient), string(rfs.KeyScheduler)}, cobra.ShellCompDirectiveNoFileComp))
}

func newKeyAdd() *cobra.Command {
	role := roleFlag{rfs.KeyMember}
	c := &cobra.Command{
		Use: "add FILE", Short: "Add a new key to a key file; the old keys stay valid", Args: cli.Args(cobra.ExactArgs(1)),
		Long: `Add a new key to FILE. Release 0.1 cannot read a file with several keys: upgrade all machines
before you copy the file to them.`,
		Example: "  rfsd cluster key add /etc/rfs/cluster.key\n  rfsd cluster key add --role client /etc/rfs/cluster.key",
		RunE: withKeys(func(c *cobra.Command, id config.Identity, args []string) error {
			id, key, err := id.Add(role.KeyRole, time.Now())
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			if err := id.Replace(args[0]); err != nil {
				return err
			}
			others := "and to all machines that use keys of this role"
			if key.Role != rfs.KeyMember { // the whole file would make them members
				others = fmt.Sprintf("and give other machines what `rfsd cluster key export --role %s` writes", key.Role)
			}
			fmt.Fprintf(c.OutOrStdout(), "%s has the new %s key %s: copy the file to all servers, %s\n", args[0], key.Role, key.Name(), others)
			return nil
		}),
	}
	addRole(c, &role)
	return c
}

func newKeyRetire() *cobra.Command {
	return &cobra.Command{
		Use: "retire FILE KEY", Short: "Remove a key from a key file", Args: cli.Args(cobra.ExactArgs(2)),
		Long: `Remove KEY, as "ls" shows it, from FILE. A server that gets this file ends all connections that use the key. Machines
without another valid key are cut off until they get one. To find these machines first, search the servers' logs for
"does not have the newest cluster key yet". The keys that "rfs client key" has derived from a member key end with it.`,
		Example: "  rfsd cluster key ls /etc/rfs/cluster.key\n  rfsd cluster key retire /etc/rfs/cluster.key 5f0c77a1",
		RunE: withKeys(func(c *cobra.Command, id config.Identity, args []string) error {
			id, err := id.Retire(args[1])
			if err != nil {
				return fmt.Errorf("%s: %w", args[0], err)
			}
			if err := id.Replace(args[0]); err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), "key %[2]s is removed from %[1]s: copy the file to all machines with a member key, "+
				"and give others only what `rfsd cluster key export --role` writes\n", args[0], args[1])
			return nil
		}),
	}
}

func newKeyExport() *cobra.Command {
	role := roleFlag{rfs.KeyClient}
	c := &cobra.Command{
		Use: "export FILE NEW", Short: "Write a key file with only the keys of one role", Args: cli.Args(cobra.ExactArgs(2)),
		Example: "  rfsd cluster key export --role client /etc/rfs/cluster.key compute-nodes.key",
		RunE: withKeys(func(c *cobra.Command, id config.Identity, args []string) error {
			if id = id.WithRole(role.KeyRole); len(id.Keys) == 0 {
				return cli.WithCode(fmt.Errorf("%s has no key of the role %s: `rfsd cluster key add --role %[2]s %[1]s` makes one", args[0], role.KeyRole), cli.ExitNotFound)
			}
			return id.Write(args[1])
		}),
	}
	addRole(c, &role)
	return c
}

// listedKey is a key as `key ls` shows it.
type listedKey struct {
	Key  string      `json:"key"`
	Role rfs.KeyRole `json:"role"`
	Made string      `json:"made,omitempty"`
	// Only a node key has these.
	Name    string    `json:"name,omitempty"`
	Parent  string    `json:"parent,omitempty"`
	Expires time.Time `json:"expires,omitzero"`
}

func listKey(k config.Key) listedKey {
	l := listedKey{Key: k.Name(), Role: k.Role, Made: k.Made}
	if n := k.Node; n != nil {
		l.Name, l.Parent = n.Label.Name, fmt.Sprintf("%x", n.Parent[:4])
		if n.Label.Expires != 0 {
			l.Expires = time.Unix(n.Label.Expires, 0)
		}
	}
	return l
}

func newKeyLs() *cobra.Command {
	var asJSON bool
	c := &cobra.Command{
		Use: "ls FILE", Short: "List the keys of a key file, without their secrets", Args: cli.Args(cobra.ExactArgs(1)),
		Example: "  rfsd cluster key ls /etc/rfs/cluster.key",
		RunE: withKeys(func(c *cobra.Command, id config.Identity, args []string) error {
			keys := []listedKey{}
			for _, k := range id.Keys {
				keys = append(keys, listKey(k))
			}
			if asJSON {
				return cli.JSON(c.OutOrStdout(), keys)
			}
			header := []any{"KEY", "ROLE", "MADE"}
			if keys[0].Name != "" {
				header = append(header, "NAME", "PARENT")
			}
			if !keys[0].Expires.IsZero() {
				header = append(header, "EXPIRES")
			}
			t := cli.Table(c.OutOrStdout(), header...)
			for _, k := range keys {
				t.AppendRow([]any{k.Key, k.Role, k.Made, k.Name, k.Parent, k.Expires.Format(time.DateTime)}[:len(header)])
			}
			t.Render()
			return nil
		}),
	}
	c.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return c
}
