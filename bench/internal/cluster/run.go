package cluster

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"rfs/bench/internal/cluster/crew"
	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
	"rfs/internal/agent"
	"rfs/internal/version"
)

type run struct {
	Options
	crew    *crew.Crew
	screen  *screen
	report  *report.Report
	name    string // name of the run's directories
	made    bool   // the directories may exist
	hosts   []load.Host
	cluster load.Cluster
	links   []load.Links // of each worker; nil if they have not reached the cluster
	sets    int          // number of file sets created so far
}

// Run measures a site. It leaves no file or process behind, even if ctx ends. After a failure it returns the phases
// that have finished, if there are any.
func Run(ctx context.Context, o Options) (*report.Report, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	launchers, err := o.launchers()
	if err != nil {
		return nil, err
	}
	return runOn(ctx, o, launchers)
}

func runOn(ctx context.Context, o Options, launchers []agent.Launcher) (_ *report.Report, err error) {
	r := &run{Options: o, screen: newScreen(o.Progress), name: "rfs-bench-" + strings.ToLower(rand.Text()[:8])}
	r.report = &report.Report{Version: version.Get().String(), Began: time.Now().Truncate(time.Second), Nodes: o.Nodes}
	if r.report.Systems, err = o.systems(); err != nil {
		return nil, err
	}
	r.crew = crew.Start(launchers, r.screen.say)
	for _, step := range []func(context.Context) error{r.join, r.checkSpace, r.enter, r.layers, r.files, r.scaling, r.fallbacks, r.outages} {
		if err = step(ctx); err != nil {
			break
		}
	}
	if ctx.Err() != nil {
		r.screen.say("The workers remove their files. Another Ctrl-C does not wait for that.")
	}
	ended := r.end()
	if err != nil && (len(r.report.Results) == 0 || ctx.Err() != nil) {
		return nil, errors.Join(err, ended)
	}
	if err != nil {
		r.report.Failures = append(r.report.Failures, fmt.Sprintf("The run has ended early: %v", err))
	}
	r.setCeilings()
	r.report.Finish()
	return r.report, errors.Join(err, ended)
}

// ask gives all workers an order, and shows what they do meanwhile.
func ask[T any](ctx context.Context, r *run, what string, o load.Order) ([]T, error) {
	return crew.Ask[T](ctx, r.crew, o, r.screen.watch(what, len(r.Nodes)))
}

func (r *run) note(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(r.report.Notes, text) {
		r.report.Notes = append(r.report.Notes, text)
		r.screen.say(text)
	}
}

// join learns the nodes and their file systems.
func (r *run) join(ctx context.Context) (err error) {
	j := load.Join{Version: r.report.Version, Nodes: r.Nodes, Name: r.name}
	if r.Config != "" {
		if j.Config, err = filepath.Abs(r.Config); err != nil {
			return err
		}
	}
	systems := r.report.Systems
	for _, s := range systems {
		j.Dirs = append(j.Dirs, s.Dir)
	}
	if r.hosts, err = ask[load.Host](ctx, r, "starting the workers", load.Order{Join: &j}); err != nil {
		if errors.Is(err, crew.ErrGone) {
			err = fmt.Errorf("%w; --launch says how a worker is started, and --program where rfs-bench is on the nodes", err)
		}
		return err
	}
	r.Ranks = cmp.Or(r.Ranks, r.hosts[0].CPUs)
	r.report.Settings = r.Settings
	for i := range systems {
		s := &systems[i]
		s.Type = r.hosts[0].FileSystems[i].Type
		if s.Name = cmp.Or(s.Name, s.Type, s.Dir); slices.ContainsFunc(systems[:i], func(t report.System) bool { return t.Name == s.Name }) {
			s.Name = s.Dir
		}
		for n, h := range r.hosts {
			if t := h.FileSystems[i].Type; t != s.Type {
				return fmt.Errorf("%s is on %s on %s, and on %s on %s: is it mounted on all nodes?", s.Dir, s.Type, r.Nodes[0], t, r.Nodes[n])
			}
		}
	}
	return nil
}

// enter makes the run's directories, and finds out which cluster of rfs stores --dir.
func (r *run) enter(ctx context.Context) error {
	r.made = true
	if _, err := ask[struct{}](ctx, r, "making directories", load.Order{Make: true}); err != nil {
		return err
	}
	if _, err := ask[struct{}](ctx, r, "making directories", load.Order{Enter: true}); err != nil {
		return err
	}
	clusters, err := ask[load.Cluster](ctx, r, "asking the cluster", load.Order{Describe: true})
	if err != nil {
		return err
	}
	r.cluster, r.report.Pool = clusters[0], clusters[0].Pool
	if len(r.Nodes) == 1 {
		r.note("One node reads what it has written, so caches may take part. With --nodes the readers run on other nodes than the writers.")
	}
	return nil
}

// end ends the workers, which remove the run's files.
func (r *run) end() error {
	cleaned, err := r.crew.End(r.screen.watch("removing files", len(r.Nodes)))
	r.screen.clear()
	if cleaned || !r.made {
		return err
	}
	// All workers died. Try to remove the directories from this machine, which may mount them too.
	for _, s := range r.report.Systems {
		dir := filepath.Join(strings.ReplaceAll(s.Dir, "{node}", r.Nodes[0]), r.name)
		if _, missing := os.Stat(dir); missing != nil || os.RemoveAll(dir) != nil {
			err = errors.Join(err, fmt.Errorf("no worker was left to remove %s: please remove it", dir))
		}
	}
	return err
}
