package admin

import (
	"fmt"
	"io"
	"path/filepath"

	"rfs/internal/agent"
	"rfs/internal/cli"
	"rfs/ondemand"
	"rfs/placement"
)

// CheckOndemand validates the flags, and chooses a scheme if none is given.
func CheckOndemand(s *ondemand.Cluster) error {
	for _, dir := range []struct{ flag, path string }{{"dir", s.Dir}, {"mount", s.Mount}} {
		if !filepath.IsAbs(dir.path) {
			return cli.Usage("--%s %q: want a path that begins with /, as all nodes use it", dir.flag, dir.path)
		}
	}
	if err := agent.Check(s.Nodes, s.Launch); err != nil {
		return err
	}
	n := len(s.Nodes)
	if n < 2 {
		return cli.Usage("--nodes names one node: a cluster that survives its loss needs two or more; `rfs dev` runs a cluster on one")
	}
	if s.Scheme == "" {
		s.Scheme = ondemand.SchemeFor(n)
	}
	scheme, err := placement.ParseScheme(s.Scheme)
	if err != nil {
		return cli.Usage("--scheme: %w", err)
	}
	if scheme.Width() > n {
		return cli.Usage("--scheme %s needs %d nodes, and there are %d: %s would fit", s.Scheme, scheme.Width(), n, ondemand.SchemeFor(n))
	}
	if s.Launch == "" && !agent.InSlurm() {
		return cli.Usage("this is not a Slurm job: say with --launch which command runs another one on a node, like \"ssh {node}\"")
	}
	return nil
}

// An OndemandState is a cluster on demand as `rfs ondemand status` shows it.
type OndemandState struct {
	Name   string            `json:"name"`
	Scheme string            `json:"scheme"`
	Mount  string            `json:"mount"`
	Config string            `json:"config"`
	Nodes  map[string]string `json:"nodes"` // "up" or "down"

	names []string // the node names, as the user gave them
	up    int
}

// ReadOndemand returns the settings of the cluster that runs with a state directory. SetNodes adds the state of its
// nodes.
func ReadOndemand(state string) (*OndemandState, error) {
	if !ondemand.Running(state) {
		return nil, fmt.Errorf("no cluster %s was started on this host, or it has ended: `rfs ondemand start` starts one", filepath.Base(state))
	}
	spec, err := ondemand.Read(state)
	return &OndemandState{spec.Name, spec.Scheme, spec.Mount, filepath.Join(state, "client.toml"), map[string]string{}, spec.Nodes, 0}, err
}

// SetNodes takes the state of the nodes from the cluster's map.
func (s *OndemandState) SetNodes(m *placement.Map) {
	for i := range m.Targets {
		s.Nodes[m.NodeOf(m.Targets[i].ID).Domain] = m.Targets[i].State.String()
	}
	s.up = m.UpTargets()
}

// Show prints the state.
func (s *OndemandState) Show(w io.Writer) {
	fmt.Fprintf(w, "%s on %d of %d nodes, mounted on %s\n", s.Scheme, s.up, len(s.names), s.Mount)
	for _, n := range s.names {
		if s.Nodes[n] != placement.Up.String() {
			fmt.Fprintf(w, "%s is down\n", n)
		}
	}
	fmt.Fprintf(w, "\n  export RFS_CONFIG=%s     # for `rfs status`\n", s.Config)
}
