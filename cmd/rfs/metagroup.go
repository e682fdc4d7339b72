package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"rfs"
	"rfs/cmd/internal/admin"
	"rfs/internal/cli"
	"rfs/node"
	"rfs/raftmeta/attr"
	"rfs/raftmeta/session"
	"rfs/transport"
)

func newMetaGroup(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "group", Short: "List, add, drain and remove metadata groups",
		Long: `The metadata service has from 1 to 64 Raft groups, each with its own replicas and leader. A directory is born in one group,
and all below it stays there. Group 0 has the root directory, the cluster map and the sessions.

With several groups, the spaces of new jobs go to those with little load. "rfs mkdir --group" places other directories.`,
		Example: "  rfs meta group add --count 3\n  rfs meta group ls\n  rfs meta group drain 2",
	}
	c.AddCommand(newGroupLs(o), newGroupAdd(o), newGroupDrain(o), newGroupRm(o))
	return c
}

func newGroupLs(o *options) *cobra.Command {
	return &cobra.Command{
		Use: "ls", Short: "List the metadata groups",
		Long: `List the metadata groups with their leaders, replicas and inodes. The changes a second are log entries, averaged over about 30 s.
The command also names the directories of a group that drains or does not answer.

A group is "new" until it has run, then "active". "rfs meta group drain" makes it "draining", and "closed" once it is empty.`,
		Example: "  rfs meta group ls\n  rfs meta group ls --json | jq '.[] | select(.answers | not) | .group'", Args: cli.Args(cobra.NoArgs),
		RunE: listing(o, admin.ShowGroups, admin.Groups),
	}
}

func newGroupAdd(o *options) *cobra.Command {
	var count int
	c := &cobra.Command{
		Use: "add [HOST:PORT...]", Short: "Add metadata groups",
		Long: `Add a metadata group with a replica on each of the hosts, of which the first should lead. An rfsd with the role "meta" must run there. It
need not be a member of group 0. No directory that exists changes its group.

Without hosts, the command chooses as many as group 0 has, and at most 3: in different failure domains, and those with the fewest replicas.
It knows the hosts that have a replica or a target. With hosts and --count, they lead in turn.

The command returns when the groups take directories. If it was interrupted, the next one first finishes the group that is "new".`,
		Example: "  rfs meta group add --count 3\n  rfs meta group add node4:7440 node5:7440 node6:7440",
		RunE: func(c *cobra.Command, args []string) (err error) {
			if count < 1 || count >= attr.MaxGroups {
				return cli.Usage("meta group add: --count %d: want 1 to %d", count, attr.MaxGroups-1)
			}
			hosts := make([]transport.Addr, len(args))
			for i, arg := range args {
				if hosts[i], err = hostArg(c, arg); err != nil {
					return err
				}
			}
			added := []attr.Group{}
			add := o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
				g, err := cl.Meta.AddGroup(ctx, hosts...)
				if err != nil {
					return err
				}
				if added = append(added, g); !o.json {
					showAdded(c.OutOrStdout(), &g)
				}
				return nil
			})
			for len(added) < count && err == nil { // each has the whole timeout
				if err = add(c, nil); len(hosts) > 0 {
					hosts = append(hosts[1:], hosts[0])
				}
			}
			if o.json && len(added) > 0 {
				if failed := cli.JSON(c.OutOrStdout(), added); err == nil {
					err = failed
				}
			}
			return err
		},
		ValidArgsFunction: o.complete(metaHosts),
	}
	c.Flags().IntVar(&count, "count", 1, "add `N` groups")
	return c
}

func showAdded(w io.Writer, g *attr.Group) {
	var hosts []string
	for _, a := range g.Replicas {
		hosts = append(hosts, a.Address)
	}
	fmt.Fprintf(w, "metadata group %d runs on %s\n", g.Number, strings.Join(hosts, ", "))
}

func newGroupDrain(o *options) *cobra.Command {
	var undo bool
	c := &cobra.Command{
		Use: "drain GROUP", Short: "Keep new directories out of a metadata group",
		Long: `Keep new spaces of jobs and other borders out of a group. Its directories work as before, and nothing moves: wait for its jobs
to end, and copy its other directories away and remove them. "rfs meta group ls" names them.

The group closes when it is empty. "rfs meta group rm" then removes it.`,
		Example: "  rfs meta group drain 2\n  rfs meta group drain --undo 2", Args: cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(furtherGroupNumbers),
		RunE: o.withGroupArg(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, number uint32) error {
			err := cl.Meta.DrainGroup(ctx, number, undo)
			if undo {
				return confirm(c, err, "metadata group %d takes directories again", number)
			}
			return confirm(c, err, "metadata group %d takes no new directories; `rfs meta group ls` shows those that it has", number)
		}),
	}
	c.Flags().BoolVar(&undo, "undo", false, "let the group take directories again")
	return c
}

func newGroupRm(o *options) *cobra.Command {
	var lost, yes bool
	c := &cobra.Command{
		Use: "rm GROUP", Aliases: []string{"remove"}, Short: "Remove a metadata group that is empty, or lost",
		Long: `Remove a group that is "closed" after "rfs meta group drain", or one that is still "new". Its hosts delete its replicas within
some seconds, or when they next run. No later group gets its number.

--lost gives up all files of a group that has neither a replica nor a backup left. It is refused while a host answers with a replica.
Without --yes it only names the directories. Run "rfs fsck --repair" afterwards, which removes their names and frees their data.`,
		Example: "  rfs meta group rm 2\n  rfs meta group rm 3 --lost --yes", Args: cli.Args(cobra.ExactArgs(1)),
		ValidArgsFunction: o.complete(furtherGroupNumbers),
		RunE: o.withGroupArg(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, number uint32) error {
			switch {
			case !lost:
				return confirm(c, cl.Meta.RemoveGroup(ctx, number), "metadata group %d is removed", number)
			case !yes:
				return admin.WarnOfLoss(ctx, cl, number)
			}
			return confirm(c, cl.Meta.RemoveLostGroup(ctx, number), "metadata group %d is removed with its files; run `rfs fsck --repair` now", number)
		}),
	}
	c.Flags().BoolVar(&lost, "lost", false, "remove a group whose replicas are all lost, with its files")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "with --lost: give the files up")
	return c
}

// withGroupArg runs do with the number of the group that the first argument names.
func (o *options) withGroupArg(do func(context.Context, *cobra.Command, *node.Cluster, uint32) error) func(*cobra.Command, []string) error {
	return func(c *cobra.Command, args []string) error {
		number, err := strconv.ParseUint(args[0], 10, 32)
		if err != nil {
			return cli.Usage("%s %s: want a group's number: `rfs meta group ls` lists them", commandName(c), cli.Name(args[0]))
		}
		return o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, _ []string) error {
			return do(ctx, c, cl, uint32(number))
		})(c, args)
	}
}

// hostArg reads an argument of the form HOST:PORT.
func hostArg(c *cobra.Command, arg string) (transport.Addr, error) {
	addr := node.ParseAddr(arg)
	if _, _, err := net.SplitHostPort(addr.Address); addr.Network == "tcp" && err != nil {
		return addr, cli.Usage("%s: %w: want HOST:PORT", commandName(c), err)
	}
	return addr, nil
}

// inGroup gives c the flag --group, and has it run do with the client of that metadata group.
func (o *options) inGroup(c *cobra.Command, do func(ctx context.Context, c *cobra.Command, meta *session.Client, group uint32, args []string) error) *cobra.Command {
	number := c.Flags().Uint32("group", 0, "the metadata group `N` (default 0, the first one)")
	_ = c.RegisterFlagCompletionFunc("group", o.complete(groupNumbers))
	c.RunE = o.withCluster(func(ctx context.Context, c *cobra.Command, cl *node.Cluster, args []string) error {
		if *number == 0 {
			return do(ctx, c, cl.Meta, 0, args)
		}
		all, err := cl.Meta.Groups(ctx)
		if err != nil {
			return err
		}
		for _, g := range all {
			if g.Number == *number {
				meta, err := cl.Meta.Group(ctx, g.Number)
				if err != nil {
					return err
				}
				return do(ctx, c, meta, g.Number, args)
			}
		}
		return fmt.Errorf("metadata group %d: %w: `rfs meta group ls` lists them", *number, rfs.ErrNotFound)
	})
	return c
}

// birthFlags gives c the flags --group and --spread. The function that it returns reads them.
func (o *options) birthFlags(c *cobra.Command, what, byDefault string) func() attr.Birth {
	group := c.Flags().Uint32("group", 0, "put the "+what+" into the metadata group `N` (default: "+byDefault+")")
	spread := c.Flags().Bool("spread", false, "put the directories that are made directly in the "+what+" into different metadata groups")
	_ = c.RegisterFlagCompletionFunc("group", o.complete(groupNumbers))
	return func() attr.Birth {
		return attr.Birth{InGroup: c.Flags().Changed("group"), Group: *group, Spread: *spread}
	}
}

func groupNumbers(ctx context.Context, cl *node.Cluster) []string {
	return append(furtherGroupNumbers(ctx, cl), "0")
}

func furtherGroupNumbers(ctx context.Context, cl *node.Cluster) (numbers []string) {
	all, _ := cl.Meta.Groups(ctx)
	for _, g := range all {
		if g.Number != 0 {
			numbers = append(numbers, fmt.Sprint(g.Number))
		}
	}
	return numbers
}

// metaHosts returns the addresses of the daemons that have a replica of any group.
func metaHosts(ctx context.Context, cl *node.Cluster) (hosts []string) {
	all, _ := cl.Meta.Groups(ctx)
	for _, g := range all {
		for _, a := range g.Replicas {
			hosts = append(hosts, a.Address)
		}
	}
	return hosts
}
