package command

import (
	"cmp"
	"errors"
	"io"
	"os"
	"os/signal"
	"strconv"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"rfs/bench/internal/cluster"
	"rfs/bench/internal/cluster/crew"
	"rfs/bench/internal/cluster/load"
	results "rfs/bench/internal/cluster/report"
	"rfs/internal/agent"
	"rfs/internal/cli"
	"rfs/internal/config"
	"rfs/ondemand"
)

func newCluster() *cobra.Command {
	o := cluster.Options{Settings: results.Settings{Transfer: 1 << 20, Block: 1 << 30, Stonewall: 5 * time.Second}}
	var nodes, page string
	var asCSV bool
	c := &cobra.Command{
		Use:   "cluster --dir DIR",
		Short: "Measure a site's cluster from its nodes, layer by layer, and name what is slow",
		Long: `Start a worker on each node, and measure from there:

    memory      copies, checksums and Reed-Solomon
    disks       each target through rfsd, in its free space
    network     from the nodes to the servers, in pairs and all to all, for each rail and transport
    metadata    look-ups and commands that reach the service
    files       the phases of the IO500, checkpoints, training epochs and the start of a Python program
    scaling     streams and creates on 1, 2, 4, ... nodes

The table shows each rate beside its ceiling. The verdict names disks, links and nodes that are slower than half the median, and
those that fall back to TCP. DIR can be on any file system. Disks, network and metadata are measured if it is on rfs, and
the workers can read the client's configuration and key.

Workers start by srun inside a Slurm job, else by ssh or --launch. They listen on no port. They remove all their files
when the run ends, also by Ctrl-C or a crash. The run loads the whole cluster, so other jobs are slower meanwhile.`,
		Example: `  rfs-bench cluster --nodes 'node[01-32]' --dir /scratch/bench --html report.html
  rfs-bench cluster --nodes "$SLURM_JOB_NODELIST" --dir /scratch/bench --against /lustre/bench=Lustre --json > today.json
  rfs-bench cluster --dir /scratch/bench --only ior-easy -N 16 -t 4m -b 4g -D 30 -R
  rfs-bench cluster --nodes 'node[01-32]' --dir /scratch/bench --only network,disks`,
		Args: cli.Args(cobra.NoArgs),
		RunE: func(c *cobra.Command, _ []string) (err error) {
			if asJSON, _ := c.Flags().GetBool("json"); asJSON && asCSV {
				return cli.Usage("--json and --csv both write to standard output: choose one")
			}
			if c.Flags().Changed("nodes") {
				if o.Nodes, err = ondemand.ParseNodes(nodes); err != nil {
					return cli.Usage("--nodes: %w", err)
				}
				if info, err := os.Stat(nodes); err == nil && info.Mode().IsRegular() && o.Nodes[0] == nodes {
					return cli.Usage("--nodes %s could be a file or a host: write ./%[1]s for the file, or %[1]s, with the comma for the host", nodes)
				}
			}
			if err := checkWritable(page); err != nil {
				return cli.Usage("--html: %w", err)
			}
			o.Progress = c.ErrOrStderr()
			r, err := cluster.Run(c.Context(), o)
			if r == nil {
				return err
			}
			if asCSV {
				return errors.Join(err, r.CSV(c.OutOrStdout()), writePage(page, r.Page))
			}
			return errors.Join(err, report(c, r, nil, func(w io.Writer, r *results.Report) { r.Table(w) }), writePage(page, r.Page))
		},
	}
	f := c.Flags()
	f.StringVar(&nodes, "nodes", "", "`LIST` of nodes, like node[01-32], or the path of a file with a name on each line (default: this machine)")
	f.StringVar(&o.Dir, "dir", "", "`DIR` that all nodes share; {node} in it stands for the node's name")
	f.StringArrayVar(&o.Against, "against", nil, "run the phases on files in `DIR=NAME`, too, in turns with --dir")
	f.StringSliceVar(&o.Only, "only", nil, "run only layers and phases whose names contain one of these `WORDS`")
	f.StringVar(&o.Launch, "launch", "", "`COMMAND` that runs another command on {node}, like \"ssh -l root {node}\" (default: srun in a Slurm job, else ssh)")
	f.StringVar(&o.Program, "program", "", "`PATH` of rfs-bench on the nodes (default: as here)")
	f.StringVar(&o.Config, "config", "", "client configuration `FILE` on the nodes (default: $RFS_CONFIG there, else "+config.ClientPath+")")
	f.IntVarP(&o.Ranks, "tasks-per-node", "N", 0, "`NUMBER` of ranks on each node (default: the processors of the first)")
	f.VarP((*sizeFlag)(&o.Transfer), "transfer-size", "t", "`SIZE` of a read or write of ior-easy")
	f.VarP((*sizeFlag)(&o.Block), "block-size", "b", "`SIZE` that a rank writes in ior-easy, at most; checkpoints and samples take a quarter")
	f.Int64VarP(&o.Segments, "segments", "s", 10000, "`NUMBER` of records that a rank writes in ior-hard, at most")
	f.Int64VarP(&o.Items, "items", "n", 10000, "`NUMBER` of files that a rank makes in mdtest, at most")
	f.VarP((*secondsFlag)(&o.Stonewall), "stonewall", "D", "end a phase after `TIME`, 0 for never; writers then catch up with the fastest")
	f.BoolVarP(&o.Check, "check-read", "R", false, "compare each byte that is read with what was written")
	f.IntVarP(&o.Repetitions, "repetitions", "i", 3, "`NUMBER` of times that each phase on files runs; the median counts")
	f.BoolVar(&asCSV, "csv", false, "print the results as CSV")
	f.StringVar(&page, "html", "", "also write the report with plots to `FILE`, a page that needs no network")
	_ = c.MarkFlagDirname("dir")
	_ = c.RegisterFlagCompletionFunc("only", cobra.FixedCompletions(cluster.PhaseNames(), cobra.ShellCompDirectiveNoFileComp))
	return c
}

// checkWritable checks before a long run that the HTML report can be written. It does not change an existing file.
func checkWritable(path string) error {
	if path == "" {
		return nil
	}
	_, missing := os.Lstat(path)
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o666)
	if err == nil && missing != nil {
		defer os.Remove(path)
	}
	return cmp.Or(err, f.Close())
}

func writePage(path string, page func(io.Writer) error) error {
	if path == "" {
		return nil
	}
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	return errors.Join(page(f), f.Close())
}

// sizeFlag accepts sizes in IOR's syntax (4k, 1m or 4096) and in the syntax of the configuration files.
type sizeFlag int64

func (f *sizeFlag) Type() string   { return "size" }
func (f *sizeFlag) String() string { return config.Size{Bytes: int64(*f)}.String() }

func (f *sizeFlag) Set(s string) error {
	size, err := config.ParseSize(withUnit(s, "B"))
	*f = sizeFlag(size.Bytes)
	return err
}

// secondsFlag accepts a plain number of seconds, as IOR does, or a duration with a unit.
type secondsFlag time.Duration

func (f *secondsFlag) Type() string   { return "time" }
func (f *secondsFlag) String() string { return time.Duration(*f).String() }

func (f *secondsFlag) Set(s string) error {
	d, err := config.ParseDuration(withUnit(s, "s"))
	*f = secondsFlag(d.Duration)
	return err
}

// withUnit adds the unit to a bare number.
func withUnit(s, unit string) string {
	if _, err := strconv.ParseFloat(s, 64); err == nil {
		return s + unit
	}
	return s
}

func newCompare() *cobra.Command {
	return &cobra.Command{
		Use:   "compare BEFORE.json AFTER.json",
		Short: "Say what has changed between two runs of rfs-bench cluster, beyond noise",
		Long: `Compare two outputs of rfs-bench cluster --json, phase by phase. A phase has changed if the higher rate exceeds the lower one by more than
the noise: 5%, and the spread of the repetitions of each run. A phase with fewer than three repetitions counts as having a spread of 15% at least.`,
		Example: "  rfs-bench compare last-week.json today.json",
		Args:    cli.Args(cobra.ExactArgs(2)),
		RunE: func(c *cobra.Command, args []string) error {
			before, err1 := results.Load(args[0])
			after, err2 := results.Load(args[1])
			if err := cmp.Or(err1, err2); err != nil {
				return err
			}
			return report(c, results.Compare(before, after), nil, func(w io.Writer, c results.Comparison) { c.Table(w) })
		},
	}
}

// newClusterWorker returns the hidden command that a run starts on each node.
func newClusterWorker() *cobra.Command {
	return &cobra.Command{
		Use:    cluster.WorkerCommand + " [NODE]",
		Hidden: true,
		Args:   cli.Args(cobra.MaximumNArgs(1)),
		Run: func(c *cobra.Command, args []string) {
			signal.Ignore(syscall.SIGPIPE) // the worker must survive a dead run, so that it can clean up
			node := agent.NodeName(args)
			crew.Serve(c.Context(), node, os.Stdin, os.Stdout, &load.Worker{Node: node})
		},
	}
}
