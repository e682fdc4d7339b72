package cluster

import (
	"context"
	"fmt"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"

	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
)

// A measurement is one run of a phase.
type measurement struct {
	report.Result
	steps int64     // steps of the fastest rank; after a wear-out, of every rank
	nodes []float64 // each node's rate until the stonewall
	disks []load.DiskSample
}

// measure runs a phase between two barriers. It is timed by the clock of this process, from the order to the last
// answer. The caller fills in the names and the unit of res.
func (r *run) measure(ctx context.Context, res report.Result, p load.Phase, lap load.Lap) (m measurement, err error) {
	res.Nodes = p.Nodes
	m.Result = res
	what := r.report.Title(&res)
	defer func() {
		if err != nil && ctx.Err() == nil {
			err = fmt.Errorf("%s: %w", what, err)
		}
	}()
	if _, err := ask[struct{}](ctx, r, what, load.Order{Prepare: &p}); err != nil {
		return m, err
	}
	start, watch := time.Now(), what
	for waiting := true; waiting; lap = (load.Lap{Steps: m.steps}) {
		done, err := ask[load.Done](ctx, r, watch, load.Order{Go: &lap})
		if err != nil {
			return m, err
		}
		m.Time, watch = time.Since(start), what+", after the stonewall"
		waiting = m.takeLap(done[:p.Nodes])
	}
	m.Rate = m.amount(m.Ops, m.Bytes) / m.Time.Seconds()
	samples, err := ask[load.Sample](ctx, r, what, load.Order{Collect: true})
	if err != nil {
		return m, err
	}
	return m, m.takeSamples(samples[:p.Nodes], r.hosts)
}

func (m *measurement) amount(ops, bytes int64) float64 {
	if m.Unit == report.ByteRate {
		return float64(bytes)
	}
	return float64(ops)
}

// takeLap records the results of a lap, and reports whether any ranks are waiting for another lap.
func (m *measurement) takeLap(done []load.Done) (waiting bool) {
	first := m.nodes == nil
	m.Ops, m.Bytes = 0, 0
	for _, d := range done {
		m.Ops, m.Bytes, m.steps, waiting = m.Ops+d.Ops, m.Bytes+d.Bytes, max(m.steps, d.Steps), waiting || d.Waiting
		if first {
			m.nodes = append(m.nodes, m.amount(d.Ops, d.Bytes)/max(d.Time.Seconds(), 1e-9))
		}
	}
	return waiting
}

func (m *measurement) takeSamples(samples []load.Sample, hosts []load.Host) error {
	all, counted := load.NewHistogram(), map[string]bool{}
	ticks := int(m.Time / load.Tick)
	m.Timeline, m.Tick = make([]float64, ticks), load.Tick
	for i, s := range samples {
		h, err := hdrhistogram.Decode(s.Latencies)
		if err != nil {
			return err
		}
		all.Merge(h)
		if m.LoadCPU += s.CPU; !counted[hosts[i].Boot] {
			m.CPU, counted[hosts[i].Boot] = m.CPU+s.NodeCPU, true
		}
		for t, v := range s.Timeline[:min(len(s.Timeline), ticks)] {
			m.Timeline[t] += m.amount(v[0], v[1]) / load.Tick.Seconds()
		}
		m.disks = append(m.disks, s.Disks...)
	}
	at := func(q float64) time.Duration { return time.Duration(all.ValueAtQuantile(q)) }
	m.P50, m.P99, m.P999, m.Max = at(50), at(99), at(99.9), at(100)
	return nil
}

// record adds a result to the report, and shows it.
func (r *run) record(res report.Result) {
	r.report.Add(res)
	r.show(res)
}

func (r *run) show(res report.Result) {
	r.screen.say(fmt.Sprintf("%-44s %12s  %6.1f s", r.report.Title(&res), res.Unit.Format(res.Rate), res.Time.Seconds()))
}
