// Package agent owns the commands that start a program on each of many nodes: one srun inside a Slurm job, or
// a command of the site, such as "ssh {node}", for each node.
package agent

import (
	"fmt"
	"os"
	"os/exec"
	"strings"

	"rfs/internal/cli"
)

// InSlurm reports whether this process is part of a Slurm job, and can start steps.
func InSlurm() bool {
	_, err := exec.LookPath("srun")
	return err == nil && os.Getenv("SLURM_JOB_ID") != ""
}

// Check returns what is wrong with the values of --nodes and --launch.
func Check(nodes []string, how string) error {
	for _, name := range nodes {
		if strings.HasPrefix(name, "-") { // ssh would take it for a flag
			return cli.Usage("--nodes: %q begins with \"-\": want names of hosts", name)
		}
		if i := strings.IndexAny(name, "\"'`$&|;<>(){}*?\\#~!"); i >= 0 { // ssh gives it to a shell
			return cli.Usage("--nodes: %q has a %q: want names of hosts", name, name[i:i+1])
		}
	}
	if how != "" && !strings.Contains(how, "{node}") {
		return cli.Usage("--launch %q: want {node} where the name of the node belongs, like \"ssh {node}\"", how)
	}
	return nil
}

// Commands returns the commands that run argv on the nodes. If how is empty, that is one srun, and the program finds its node's name in
// $SLURMD_NODENAME. Else there is one for each node, in their order: the name takes the place of {node}, and is the program's last argument.
func Commands(nodes []string, how string, argv ...string) (cmds [][]string) {
	if how == "" {
		n := fmt.Sprint(len(nodes))
		// The step shares the nodes with the job's others, and outlives the death of a node.
		return [][]string{append([]string{"srun", "--overlap", "--nodes=" + n, "--ntasks=" + n, "--ntasks-per-node=1", "--nodelist=" + strings.Join(nodes, ","),
			"--mem=0", "--cpu-bind=none", "--mpi=none", "--no-kill", "--kill-on-bad-exit=0", "--wait=0"}, argv...)}
	}
	for _, n := range nodes {
		words := strings.Fields(strings.ReplaceAll(how, "{node}", n))
		cmds = append(cmds, append(append(words, argv...), "--", n))
	}
	return cmds
}
