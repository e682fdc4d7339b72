package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/cmd/internal/mountd"
	"rfs/cmd/internal/staging"
	"rfs/internal/agent"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/mount"
	"rfs/node"
	"rfs/ondemand"
	"rfs/placement"
	"rfs/raftmeta/attr"
)

func newOndemand(o *options) *cobra.Command {
	c := &cobra.Command{
		Use: "ondemand", Short: "Run a cluster on the nodes of a job, for as long as the job",
		Long: `Make a file system of the local disks of a job's nodes, inside the job. It needs no cluster, no root and no
administrator. All nodes see the same files, which survive the loss of as many nodes as the scheme has parity shards. They are gone
when the job ends: copy results before, for example with "rfs ondemand stop --stage-out".`,
		Example: `  rfs ondemand start --nodes "$SLURM_JOB_NODELIST" --dir /local/nvme --mount /tmp/scratch
  srun ./solver /tmp/scratch
  rfs ondemand stop --stage-out results=/proj/run7`,
	}
	c.AddCommand(newOndemandStart(o), newOndemandStatus(o), newOndemandStop(o), newOndemandKeep(), newOndemandNode())
	return c
}

// nameFlag adds --name, whose default is the number of the current batch job.
func nameFlag(c *cobra.Command, name *string) {
	c.Flags().StringVar(name, "name", cmp.Or(staging.BatchJob(), "default"), "`NAME` of the cluster, by default the job's number")
}

// stateOf returns the state directory of a cluster on demand.
func stateOf(name string) (string, error) {
	if err := attr.CheckJobName(name); err != nil {
		return "", cli.Usage("--name: %w", err)
	}
	return ondemand.StateDir(name)
}

func newOndemandStart(o *options) *cobra.Command {
	var s ondemand.Cluster
	var nodes, capacity string
	var lists []string
	c := &cobra.Command{
		Use: "start", Short: "Start a cluster on the nodes of a job, and mount it on each",
		Long: `Start a storage daemon on each node, and mount the cluster on all of them. The command returns when the mounts are ready.

Inside a Slurm job, srun starts the nodes. Elsewhere, --launch names a command that runs another one on a node, whose name takes the place
of {node}. rfs must be installed at the same path on all nodes. Users other than root need fusermount3 there, from the package fuse3.

By default the scheme fits the number of nodes: after the loss of as many nodes as it has parity shards, all files can still be read and
written. A command that is started again finds the running cluster.

` + cli.ExitHelp,
		Example: `  rfs ondemand start --nodes "$SLURM_JOB_NODELIST" --dir /local/nvme --scheme ec:8+2 --mount /tmp/scratch
  rfs ondemand start --nodes "$PBS_NODEFILE" --dir /local/nvme --mount /tmp/scratch --launch "ssh {node}"`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if s.Nodes, err = ondemand.ParseNodes(nodes); err != nil {
				return cli.Usage("--nodes: %w", err)
			}
			size, err := config.ParseSize(capacity)
			if err != nil {
				return cli.Usage("--capacity: %w", err)
			}
			s.Capacity, s.Options = size.Bytes, strings.Join(lists, ",")
			if err := cmp.Or(checkOndemandOptions(s.Options), admin.CheckOndemand(&s)); err != nil {
				return err
			}
			state, err := stateOf(s.Name)
			if err != nil {
				return err
			}
			err = s.Start(state, func() error {
				return mountd.InBackground(c.Context(), "start the cluster", 0, "ondemand", "keep", "--", state)
			})
			if err != nil {
				return err
			}
			return showOndemand(o, c, state)
		},
	}
	f := c.Flags()
	f.StringVar(&nodes, "nodes", os.Getenv("SLURM_JOB_NODELIST"), "`NODES` like n[01-08], or a file with a name on each line (default $SLURM_JOB_NODELIST)")
	f.StringVar(&s.Dir, "dir", "", "`DIR` on a local disk of each node, for the data")
	f.StringVar(&s.Mount, "mount", "", "mount the file system on `DIR` of each node")
	f.StringArrayVarP(&lists, "options", "o", nil, "mount `OPTIONS`, as for rfs mount")
	f.StringVar(&s.Scheme, "scheme", "", "`SCHEME` like ec:8+2 (default: one that fits the number of nodes)")
	f.StringVar(&capacity, "capacity", "0", "use `SIZE` of each node's disk (default: 95% of what is free)")
	f.StringVar(&s.Launch, "launch", "", "`COMMAND` that runs another command on {node}, like \"ssh {node}\" (default: srun)")
	nameFlag(c, &s.Name)
	return c
}

func checkOndemandOptions(list string) error {
	o, err := mount.ParseOptions(mount.DefaultOptions(os.Geteuid() == 0), list, false)
	if err != nil {
		return cli.Usage("%w", err)
	}
	if o.Remount || cmp.Or(o.Config, o.KeyFile, o.Transport, o.Pool, o.Log, o.Metrics, o.Snapshot, o.AsOf) != "" {
		return cli.Usage("--options %s: a cluster on demand takes none of config, key, transport, pool, log, metrics, snapshot, as_of and remount", list)
	}
	return nil
}

func newOndemandStatus(o *options) *cobra.Command {
	var name string
	c := &cobra.Command{
		Use: "status", Short: "Show the cluster of this job", Example: "  rfs ondemand status\n  rfs ondemand status --json", Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			state, err := stateOf(name)
			if err != nil {
				return err
			}
			return showOndemand(o, c, state)
		},
	}
	nameFlag(c, &name)
	return c
}

func showOndemand(o *options, c *cobra.Command, state string) error {
	s, err := admin.ReadOndemand(state)
	if err != nil {
		return err
	}
	own := *o
	own.config = s.Config
	return own.withMap(func(_ context.Context, c *cobra.Command, _ *node.Cluster, m *placement.Map, _ []string) error {
		s.SetNodes(m)
		return o.print(c.OutOrStdout(), s, s.Show)
	})(c, nil)
}

func newOndemandStop(o *options) *cobra.Command {
	var name string
	var results, manifests []string
	c := &cobra.Command{
		Use: "stop", Short: "Stop the cluster of this job, and remove its data from all nodes",
		Long: `Unmount the cluster on all nodes, stop it, and remove its data. Without a running cluster the command does nothing,
but fails if it has results to copy.

With --stage-out, which can be repeated, it copies results first, as "rfs job stage-out" does. If a file cannot be copied, the cluster goes
on, and the same command tries again. To have all nodes copy, use srun before:

  RFS_JOB_DIR=/tmp/scratch srun --ntasks-per-node=1 rfs job stage-out $SLURM_JOB_ID results /proj/run7

The cluster also ends with the job. A node that died and comes back may still have data in the directory of --dir. The next
"rfs ondemand start" of the same user removes it.

` + cli.ExitHelp,
		Example: "  rfs ondemand stop\n  rfs ondemand stop --stage-out results=/proj/run7 --manifest /proj/run7.manifest",
		Args:    cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) error {
			state, err := stateOf(name)
			if err != nil {
				return err
			}
			all, err := staging.Results(state, results, manifests)
			for i := range all {
				err = errors.Join(err, stage(c, o, &all[i], false))
			}
			if err != nil {
				return err
			}
			if !ondemand.Running(state) {
				return os.RemoveAll(state)
			}
			down, err := ondemand.Stop(c.Context(), state)
			if down != "" {
				fmt.Fprintf(c.ErrOrStderr(), "rfs: %s were down: their disks may still have data, which the next `rfs ondemand start` removes\n", down)
			}
			return err
		},
	}
	nameFlag(c, &name)
	c.Flags().StringArrayVar(&results, "stage-out", nil, "copy the directory PATH of the file system to DESTINATION first: `PATH=DESTINATION`; can be repeated")
	c.Flags().StringArrayVar(&manifests, "manifest", nil, "list all copied names in `FILE`, when everything is copied and verified; one for each --stage-out")
	return c
}

func newOndemandKeep() *cobra.Command {
	return &cobra.Command{
		Use: "keep DIR", Hidden: true, Short: "Keep a cluster on demand alive, for `rfs ondemand start`", Args: cli.Args(cobra.ExactArgs(1)),
		Example: "  rfs ondemand keep /tmp/rfs-ondemand-1000/4711",
		RunE: func(c *cobra.Command, args []string) (err error) {
			report := mountd.ReadyReporter()
			defer func() { report(err) }()
			if err := os.Unsetenv(mountd.ReadyFD); err != nil { // the nodes' processes must not inherit the variable
				return err
			}
			return ondemand.Keep(c.Context(), args[0], func() { report(nil) })
		},
	}
}

func newOndemandNode() *cobra.Command {
	return &cobra.Command{
		Use: "node [NAME]", Hidden: true, Short: "Serve as a node of a cluster on demand, for `rfs ondemand start`", Args: cli.Args(cobra.MaximumNArgs(1)),
		Example: "  rfs ondemand node n1",
		RunE: func(c *cobra.Command, args []string) error {
			name := agent.NodeName(args)
			log := node.NewLogger(c.ErrOrStderr(), config.Log{Level: "warn", Format: "text"}).With("node", name)
			return ondemand.Serve(c.Context(), name, c.InOrStdin(), c.OutOrStdout(), log)
		},
	}
}
