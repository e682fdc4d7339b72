package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/internal/host"
	"rfs/node"
	"rfs/raftmeta/attr"
)

func newQuota(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "quota", Short: "Limit the space and the files of directories, users and groups",
		Long: `A quota counts all files below a directory, or those that belong to a user or group. It limits how many they are, and the sum
of their sizes.

At the limit programs get the error EDQUOT ("Disk quota exceeded"). df shows the tightest quota that applies. A directory
below one with a quota may have a quota of its own; its files do not count for the outer one.

Hard links between directories with different quotas fail with EXDEV. So do renames of directories that have files: mv
then copies them. A file that is renamed counts where it goes. One that gets another owner counts for that.`,
		Example: "  rfs quota set /jobs/4711 --size 2TiB --files 5M\n  rfs quota set --user ada --size 500GiB\n  rfs quota ls",
	}
	c.AddCommand(newQuotaSet(o), newQuotaLs(o), newQuotaRemove(o))
	return c
}

// quotaOwners are the users and groups that a command names.
type quotaOwners struct{ users, groups []string }

func (q *quotaOwners) addFlags(c *cobra.Command) {
	c.Flags().StringArrayVar(&q.users, "user", nil, "the quota of the user `NAME`, or of a number; can be repeated")
	c.Flags().StringArrayVar(&q.groups, "group", nil, "the quota of the group `NAME`, or of a number; can be repeated")
}

func (q *quotaOwners) none() bool { return len(q.users)+len(q.groups) == 0 }

// each calls do for the account of each directory, user and group. The name that it passes is a path, or a text like
// "user ada".
func (q *quotaOwners) each(o *options, c *cobra.Command, dirs []string, do func(ctx context.Context, cl *node.Cluster, account rfs.InodeID, name string) error) error {
	if len(dirs) == 0 && q.none() {
		return cli.Usage("quota %s: name a directory, or --user or --group", c.Name())
	}
	names, accounts, err := q.accounts(dirs)
	if err != nil {
		return err
	}
	return o.withFiles(c, names, func(ctx context.Context, fs *admin.Files, name string) error {
		account := accounts[0]
		accounts = accounts[1:]
		if account == 0 {
			d, err := fs.Walk(ctx, name)
			if err != nil {
				return err
			}
			account = d.Inode
		}
		return do(ctx, fs.Cluster, account, name)
	})
}

// accounts returns the names and accounts of the directories, users and groups. A directory's account is returned as
// 0, and is looked up later.
func (q *quotaOwners) accounts(dirs []string) (names []string, accounts []rfs.InodeID, err error) {
	names, accounts = slices.Clone(dirs), slices.Repeat([]rfs.InodeID{0}, len(dirs))
	for _, name := range q.users {
		id, err := host.UserID(name)
		if err != nil {
			return nil, nil, cli.Usage("--user %s: %w", name, err)
		}
		names, accounts = append(names, "user "+name), append(accounts, attr.UserAccount(id))
	}
	for _, name := range q.groups {
		id, err := host.GroupID(name)
		if err != nil {
			return nil, nil, cli.Usage("--group %s: %w", name, err)
		}
		names, accounts = append(names, "group "+name), append(accounts, attr.GroupAccount(id))
	}
	return names, accounts, nil
}

func newQuotaSet(o *options) *cobra.Command {
	var size, count string
	var owners quotaOwners
	c := &cobra.Command{
		Use:   "set [DIR...]",
		Short: "Set or change quotas",
		Long: `Set or change the quota of directories, users and groups. A limit that is not given stays as it is. Without any, the files are only counted.

The files that are already there are counted in the background. Until that is done, "rfs quota ls" shows the
quota as counting, and the limit may be passed. A quota whose new limit is already passed takes nothing more.`,
		Example: "  rfs quota set /jobs/4711 --size 2TiB --files 5M\n  rfs quota set --user ada --group physics --size 500GiB\n  rfs quota set /home/ada --size 0    # counted, not limited",
		RunE: func(c *cobra.Command, args []string) error {
			limit, err := admin.ParseLimit(size, count)
			if err != nil {
				return cli.Usage("quota set: %w", err)
			}
			return owners.each(o, c, args, func(ctx context.Context, cl *node.Cluster, account rfs.InodeID, _ string) error {
				return admin.SetQuota(ctx, cl, account, limit, c.Flags().Changed("size"), c.Flags().Changed("files"))
			})
		},
	}
	owners.addFlags(c)
	c.Flags().StringVar(&size, "size", "0", "limit the sum of the files' sizes to `SIZE`, like 2TiB; 0: no limit")
	c.Flags().StringVar(&count, "files", "0", "limit the files and directories to `NUMBER`, like 500k or 5M; 0: no limit")
	return c
}

func newQuotaRemove(o *options) *cobra.Command {
	var owners quotaOwners
	c := &cobra.Command{
		Use: "remove [DIR...]", Aliases: []string{"rm"}, Short: "Remove quotas",
		Long: `Remove the quota of directories, users and groups. The files stay. Those of a directory count for the quota of a directory above, if
there is one.`,
		Example: "  rfs quota remove /jobs/4711\n  rfs quota remove --user ada",
		RunE: func(c *cobra.Command, args []string) error {
			return owners.each(o, c, args, func(ctx context.Context, cl *node.Cluster, account rfs.InodeID, _ string) error {
				return cl.Meta.RemoveQuota(ctx, account)
			})
		},
	}
	owners.addFlags(c)
	return c
}

func newQuotaLs(o *options) *cobra.Command {
	var owners quotaOwners
	c := &cobra.Command{
		Use: "ls [DIR...]", Short: "List the quotas, and how much of them is used",
		Long: `List the quotas of the directories, users and groups, or all. What a client has written in the last seconds may be missing.
While files that were there before the quota are counted, a + stands behind the numbers.

Once a user or group has had a quota, all users and groups are counted, and the list of all has them, too.

` + localHelp + `
The list has your own user and groups then, and the directories that you can enter. For a DIR it has the quotas that apply to you there.`,
		Example: "  rfs quota ls\n  rfs quota ls --local .\n  rfs quota ls --user ada\n  rfs quota ls --json /jobs/4711 | jq '.[0].used.bytes'",
		RunE: func(c *cobra.Command, args []string) error {
			if o.asksMount() {
				names, accounts, err := owners.accounts(args)
				if err != nil {
					return err
				}
				return askMounts(o, c, admin.ShowQuotas, func(m *admin.Mounts) ([]admin.QuotaLine, error) { return m.Quotas(c.Context(), names, accounts) })
			}
			lines := []admin.QuotaLine{}
			var err, missing error
			if len(args) > 0 || !owners.none() {
				err = owners.each(o, c, args, func(ctx context.Context, cl *node.Cluster, account rfs.InodeID, name string) error {
					a, err := cl.Meta.Usage(ctx, account)
					lines = append(lines, admin.NewQuotaLine(a, name))
					return err
				})
			} else {
				err = o.withCluster(func(ctx context.Context, _ *cobra.Command, cl *node.Cluster, _ []string) (err error) {
					if lines, err = admin.Quotas(ctx, cl); len(lines) > 0 && err != nil {
						missing, err = fmt.Errorf("the list is not complete: %w", err), nil
					}
					return err
				})(c, nil)
			}
			slices.SortFunc(lines, admin.QuotaLine.Compare)
			return cmp.Or(answer(o, c, lines, err, admin.ShowQuotas), missing)
		},
	}
	owners.addFlags(c)
	return c
}
