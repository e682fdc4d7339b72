package cluster

import (
	"context"
	"fmt"
	"slices"

	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
)

// A turn is a job with a node count. It runs once on each file system.
type turn struct {
	job
	layer string
	nodes int
}

// turns returns a layer's turns with only the allowed phases. A job's first phase creates its files, so it is kept
// even if it is not allowed, but is then not reported.
func (r *run) turns(layer string, nodes int, allowed func(name string) bool) (list []turn) {
	for _, j := range jobs(r.Settings) {
		t := turn{job{set: j.set}, layer, nodes}
		for i, p := range j.phases {
			if p.name != "" && allowed(p.name) {
				t.phases = append(t.phases, p)
			} else if p.name = ""; i == 0 {
				t.phases = append(t.phases, p)
			}
		}
		if len(t.phases) > 1 || t.phases[0].name != "" {
			list = append(list, t)
		}
	}
	return list
}

func (r *run) fileTurns() []turn {
	return r.turns(report.Files, len(r.Nodes), func(name string) bool { return r.wants(report.Files, name) })
}

// scalingTurns returns the turns on 1, 2, 4, ... nodes. They run once.
func (r *run) scalingTurns() (list []turn) {
	if len(r.Nodes) == 1 || !r.wants(report.Scaling) {
		return nil
	}
	for n := 1; n/2 < len(r.Nodes); n *= 2 {
		list = append(list, r.turns(report.Scaling, min(n, len(r.Nodes)), func(name string) bool {
			return name == report.EasyWrite || name == report.EasyRead || name == easyCreate
		})...)
	}
	return list
}

// files runs the whole list of jobs once per repetition, so that a short disturbance spoils at most one repetition of
// each job.
func (r *run) files(ctx context.Context) error {
	nodes := map[string][]report.Part{report.EasyWrite: report.PartsOf(r.Nodes), report.EasyRead: report.PartsOf(r.Nodes)}
	for i := range r.Repetitions {
		err := r.runTurns(ctx, r.fileTurns(), i%2 == 1, func(m *measurement) {
			if parts := nodes[m.Name]; parts != nil && m.System == r.report.Systems[0].Name {
				for n, rate := range m.nodes {
					parts[n].Reached(rate)
				}
			}
		})
		if err != nil {
			return err
		}
	}
	for _, name := range []string{report.EasyWrite, report.EasyRead} {
		if r.Repetitions >= rounds && nodes[name][0].Rate > 0 {
			r.report.Peers = append(r.report.Peers, report.Peers{Kind: report.Node, In: name, Parts: nodes[name]})
		}
	}
	return nil
}

func (r *run) scaling(ctx context.Context) error {
	return r.runTurns(ctx, r.scalingTurns(), false, func(*measurement) {})
}

// runTurns runs each turn in one file system after the other, and gives each result to seen.
func (r *run) runTurns(ctx context.Context, turns []turn, backward bool, seen func(*measurement)) error {
	for _, t := range turns {
		for dir := range r.report.Systems {
			if backward {
				dir = len(r.report.Systems) - 1 - dir
			}
			if err := r.runTurn(ctx, t, dir, seen); err != nil {
				return err
			}
		}
	}
	return nil
}

// runTurn runs the phases of a job, and removes its files. After the stonewall of the first phase all ranks catch up
// with the fastest, as in the IO500, so that each has made equally many records or files.
func (r *run) runTurn(ctx context.Context, t turn, dir int, seen func(*measurement)) error {
	if err := r.awaitSpace(ctx, t, dir); err != nil {
		return err
	}
	r.sets++
	set := t.set
	set.Dir, set.Name, set.Transfer, set.Check = dir, fmt.Sprint(set.Name, ".", r.sets), r.Transfer, r.Check
	for i, p := range append(slices.Clone(t.phases), phase{kind: load.Remove}) {
		res := report.Result{Layer: t.layer, Name: p.name, System: r.report.Systems[dir].Name, Unit: p.unit}
		lap, steps := load.Lap{Stonewall: r.Stonewall, WearOut: i == 0}, p.steps(set.Count)
		switch {
		case p.kind == load.Remove:
			res.Name, steps = "removing the files of "+t.set.Name, 1
		case p.name == "":
			res.Name = "making the files of " + t.set.Name
		}
		if p.kind == load.Tree {
			lap = load.Lap{}
		}
		// Flush after an unreported setup phase, or the next phase would wait for its writes.
		flush := p.name == "" && (p.kind == load.Create || p.kind == load.Tree)
		m, err := r.measure(ctx, res, load.Phase{Kind: p.kind, Nodes: t.nodes, Ranks: r.Ranks, Steps: steps, Set: set, Flush: flush}, lap)
		if err != nil {
			return err
		}
		if i == 0 {
			set.Count = m.steps
		}
		if p.name != "" {
			r.record(m.Result)
			seen(&m)
		}
	}
	return nil
}
