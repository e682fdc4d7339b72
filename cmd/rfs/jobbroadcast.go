package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"syscall"

	"github.com/spf13/cobra"

	"rfs/cmd/internal/admin"
	"rfs/cmd/internal/broadcast"
	"rfs/cmd/internal/staging"
	"rfs/internal/agent"
	"rfs/internal/cli"
	"rfs/internal/mountapi/swarm"
	"rfs/ondemand"
	"rfs/raftmeta/attr"
)

func newJobBroadcast(o *options) *cobra.Command {
	var order broadcast.Order
	var nodes string
	var quiet bool
	c := &cobra.Command{
		Use:   "broadcast JOB PATH",
		Short: "Fill the caches of all nodes of a job with a file or a tree",
		Long: `Put the files at and below PATH into the cache of each node of a job (rfs cache --help), if you may read them. The nodes pass
the pieces on to each other and check them, so that the targets send them once, and after faults at most twice. The command needs no key.

PATH is a path on the nodes, in which {node} stands for the node's name. A relative one lies in the job's space.
The command follows symbolic links within the file system, and names what it leaves out.

Slurm names the job's nodes, and srun starts a process on each. Elsewhere, give --nodes and --launch. rfs must be installed at the same
path on all nodes, and these must reach each other on any TCP port.

The command names the nodes that are slow, die or send wrong bytes, and does not wait long for them. It fails if a node lacks bytes at
its end. Programs there read the rest from the targets.

` + cli.ExitHelp,
		Example: `  rfs job broadcast $SLURM_JOB_ID /scratch/models/llama
  rfs job broadcast 4711 data --nodes "$PBS_NODEFILE" --launch "ssh {node}"`,
		Args: cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) (err error) {
			order.Job, order.Path = args[0], args[1]
			if nodes == "" && c.Flags().Changed("nodes") {
				return cli.Usage("--nodes is empty: name the nodes, or leave the flag out in a Slurm job")
			}
			if err := prepareBroadcast(c.Context(), &order, nodes); err != nil {
				return err
			}
			p, shown := admin.NewProgress(c.ErrOrStderr(), "files", quiet || o.json), int64(-1)
			order.Progress = func(plan *swarm.Summary, cached int64) {
				if shown < 0 {
					shown = 0
					p.Planned(plan.Files, plan.Bytes)
					p.Moved(plan.Files, 0)
				}
				p.Moved(0, cached-shown)
				shown = cached
			}
			r, err := order.Run(c.Context())
			if err != nil {
				p.End(err)
				return fmt.Errorf("broadcast %s: %w", cli.Name(order.Path), err)
			}
			p.End(r.Err())
			return errors.Join(o.print(c.OutOrStdout(), r, r.Show), r.Err())
		},
	}
	f := c.Flags()
	f.StringVar(&nodes, "nodes", "", "`LIST` of nodes like n[01-08], or a file with a name on each line (default: those of the Slurm job)")
	f.StringVar(&order.Launch, "launch", "", "`COMMAND` that runs another command on {node}, like \"ssh {node}\" (default: srun)")
	f.BoolVarP(&quiet, "quiet", "q", false, "show no progress")
	return c
}

// prepareBroadcast checks an order, and finds its nodes.
func prepareBroadcast(ctx context.Context, order *broadcast.Order, nodes string) (err error) {
	if err := attr.CheckJobName(order.Job); err != nil {
		return cli.Usage("%w", err)
	}
	if !filepath.IsAbs(order.Path) && !filepath.IsLocal(order.Path) {
		return cli.Usage("%q: want an absolute path, or one in the job's space", order.Path)
	}
	if nodes == "" && order.Job == os.Getenv("SLURM_JOB_ID") {
		nodes = os.Getenv("SLURM_JOB_NODELIST")
	}
	if nodes == "" {
		if nodes, err = broadcast.NodesOf(ctx, order.Job); err != nil {
			return fmt.Errorf("ask Slurm for the nodes of job %s: %w; without Slurm, give --nodes and --launch", order.Job, err)
		}
	}
	if order.Nodes, err = ondemand.ParseNodes(nodes); err != nil {
		return cli.Usage("--nodes: %w", err)
	}
	exe, err := os.Executable()
	order.Agent = []string{exe, "job", "broadcast-node"}
	return errors.Join(err, agent.Check(order.Nodes, order.Launch))
}

func newJobBroadcastNode() *cobra.Command {
	return &cobra.Command{
		Use: "broadcast-node [NAME]", Hidden: true, Short: "Serve as a node of a broadcast, for `rfs job broadcast`", Args: cli.Args(cobra.MaximumNArgs(1)),
		Example: "  rfs job broadcast-node n1",
		RunE: func(c *cobra.Command, args []string) error {
			signal.Ignore(syscall.SIGPIPE) // survive the command's end, in order to close the mount's port
			a := broadcast.Agent{Node: agent.NodeName(args)}
			a.Resolve = func(job, path string) (string, error) { return inSpace(c, job, path) }
			return a.Serve(c.Context(), c.InOrStdin(), c.OutOrStdout())
		},
	}
}

// inSpace returns the local path for path. A relative path starts at the top of the job's space.
func inSpace(c *cobra.Command, job, path string) (string, error) {
	if filepath.IsAbs(path) {
		return path, nil
	}
	if dir := os.Getenv(staging.JobDir); dir != "" && job == staging.BatchJob() {
		return filepath.Join(dir, path), nil
	}
	points, err := mountPoints()
	if err != nil {
		return "", err
	}
	spaces, err := (&admin.Mounts{Points: points, Timeout: admin.AskTimeout, Notes: c.ErrOrStderr()}).Jobs(c.Context(), job)
	for _, s := range spaces {
		if s.Name == job && s.Path != "" {
			return filepath.Join(s.Path, path), nil
		}
	}
	return "", errors.Join(err, fmt.Errorf("%s is a path in the space of job %s, which is not mounted there: give an absolute one", cli.Name(path), job))
}
