// Package cluster is `rfs-bench cluster`. It decides which phases run on the nodes of a site, in which order, and
// which lower layer is the ceiling of each.
//
//	cluster        the run: options, layers, jobs on files, ceilings
//	  report       its results: verdict, table, CSV, page, comparison
//	  load         the worker of a node, and its ranks
//	  crew         the protocol between the run and the workers
package cluster

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/cluster/report"
	"rfs/internal/agent"
	"rfs/internal/cli"
)

// WorkerCommand is the command of rfs-bench that runs a worker.
const WorkerCommand = "cluster-worker"

// ssh starts a worker outside Slurm. Nobody could type a password for a thousand nodes.
const ssh = "ssh -T -x -o BatchMode=yes -o ConnectTimeout=20 {node}"

// maxRanks and maxTransfer bound the memory of a worker, in which each rank has a buffer.
const (
	maxRanks    = 4096
	maxTransfer = 1 << 30
)

// Options describe a run.
type Options struct {
	Nodes   []string // default: this machine
	Launch  string   // see agent.Launch.Command; default: srun inside a Slurm job, else ssh
	Program string   // path of rfs-bench on the nodes; default: the path of this program
	Config  string   // path of the client configuration on the nodes; default: each node's own
	Dir     string
	Against []string // DIR=NAME
	Only    []string // run only phases whose name or layer contains one of these words; default: all
	report.Settings
	Progress io.Writer
}

func (o *Options) validate() error {
	var errs []error
	bad := func(format string, args ...any) { errs = append(errs, cli.Usage(format, args...)) }
	if o.Dir == "" {
		bad("--dir is missing: name a directory that all nodes have, like /scratch/bench")
	}
	if o.Ranks < 0 || o.Ranks > maxRanks {
		bad("--tasks-per-node %d: want 1 to %d", o.Ranks, maxRanks)
	}
	if o.Transfer < 4096 || o.Transfer%4096 != 0 || o.Transfer > maxTransfer {
		bad("--transfer-size of %d bytes: want a multiple of 4 KiB, up to %s", o.Transfer, cli.Bytes(maxTransfer))
	}
	if o.Block < o.Transfer || o.Block > 1<<44 {
		bad("--block-size %s: want between --transfer-size, which is %s, and 16 TiB", cli.Bytes(o.Block), cli.Bytes(o.Transfer))
	}
	for _, n := range []struct {
		flag  string
		value int64
	}{{"segments", o.Segments}, {"items", o.Items}, {"repetitions", int64(o.Repetitions)}} {
		if n.value < 1 || n.value > 1e8 {
			bad("--%s %d: want 1 to 100 000 000", n.flag, n.value)
		}
	}
	if o.Stonewall < 0 {
		bad("--stonewall %v: want a time, or 0 for none", o.Stonewall)
	}
	if o.Launch != "" && len(o.Nodes) == 0 {
		bad("--launch needs --nodes")
	}
	for _, word := range o.Only {
		if !slices.ContainsFunc(PhaseNames(), func(name string) bool { return strings.Contains(name, word) }) {
			bad("--only %q: want words of %s", word, strings.Join(PhaseNames(), ", "))
		}
	}
	return errors.Join(append(errs, agent.Check(o.Nodes, o.Launch))...)
}

// PhaseNames returns the names of the layers, and those of the phases on files.
func PhaseNames() []string {
	names := []string{memoryLayer, networkLayer, diskLayer, metadataLayer}
	for _, j := range jobs(report.Settings{Transfer: 1}) {
		for _, p := range j.phases {
			if p.name != "" {
				names = append(names, p.name)
			}
		}
	}
	return append(names, report.Files, report.Scaling)
}

// wants reports whether --only allows one of the names.
func (o *Options) wants(names ...string) bool {
	all := strings.Join(names, ",")
	return len(o.Only) == 0 || slices.ContainsFunc(o.Only, func(word string) bool { return strings.Contains(all, word) })
}

// systems returns the measured directories. Those without a name get the type of their file system later.
func (o *Options) systems() (list []report.System, err error) {
	list = []report.System{{Dir: o.Dir}}
	for _, s := range o.Against {
		other := report.System{Dir: s}
		if i := strings.LastIndex(s, "="); i > 0 && !strings.Contains(s[i:], "/") {
			other = report.System{Dir: s[:i], Name: s[i+1:]}
		}
		list = append(list, other)
	}
	for i := range list {
		if list[i].Dir, err = filepath.Abs(list[i].Dir); err != nil {
			return nil, err
		}
		if slices.ContainsFunc(list[:i], func(s report.System) bool { return s.Dir == list[i].Dir }) {
			return nil, cli.Usage("--against %s: that directory is measured already", list[i].Dir)
		}
	}
	return list, nil
}

// launchers returns the launchers of the workers. Without nodes it sets o.Nodes to this machine.
func (o *Options) launchers() (_ []agent.Launcher, err error) {
	program := o.Program
	if program == "" {
		if program, err = os.Executable(); err != nil {
			return nil, err
		}
	}
	l := agent.Launch{Command: o.Launch, Local: len(o.Nodes) == 0, Detach: true}
	if l.Local {
		host, err := os.Hostname()
		if err != nil {
			return nil, err
		}
		o.Nodes = []string{host}
	} else if l.Command == "" && !agent.InSlurm() {
		l.Command = ssh
	}
	// Quote the path, because ssh passes the command to a shell on the node.
	if l.Command != "" && filepath.Base(strings.Fields(l.Command)[0]) == "ssh" {
		program = "'" + strings.ReplaceAll(program, "'", `'\''`) + "'"
	}
	l.Nodes, l.Argv = o.Nodes, []string{program, WorkerCommand}
	return l.Launchers(), nil
}

// roundTime returns the duration of one round of a layer's measurement.
func (o *Options) roundTime() time.Duration {
	if o.Stonewall == 0 {
		return time.Second
	}
	return min(max(o.Stonewall/10, 10*time.Millisecond), 3*time.Second)
}
