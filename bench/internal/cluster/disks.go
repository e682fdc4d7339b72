package cluster

import (
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
)

// disks probes all targets at once, so that bottlenecks shared by a server's disks show up. The total rate is the sum
// of the targets' rates.
func (r *run) disks(ctx context.Context) error {
	var names []string
	var all []int
	for i, t := range r.cluster.Targets {
		names, all = append(names, t.Name), append(all, i)
	}
	var peers [2]report.Peers
	for i, direction := range directions {
		peers[i] = report.Peers{Kind: report.Disk, In: direction + "s", Direction: direction, Payload: r.payload(direction), Parts: report.PartsOf(names)}
	}
	for range rounds {
		results, err := r.probeDisks(ctx, all, &peers, [2]float64{math.Inf(1), math.Inf(1)})
		if err != nil {
			return err
		}
		r.record(results[0])
		r.record(results[1])
	}
	// On a busy server a healthy disk can be unlucky in all rounds. So disks that look slow are probed again without
	// the others. The rates from these extra rounds are capped at the median.
	for range rounds {
		medians := [2]float64{peers[0].Median(), peers[1].Median()}
		slow := slices.DeleteFunc(slices.Clone(all), func(i int) bool {
			return !peers[0].Parts[i].IsSlow(medians[0]) && !peers[1].Parts[i].IsSlow(medians[1])
		})
		if len(slow) == 0 {
			break
		}
		if _, err := r.probeDisks(ctx, slow, &peers, medians); err != nil {
			return err
		}
	}
	r.report.Peers = append(r.report.Peers, peers[:]...)
	return nil
}

// probeDisks runs one round on the given targets. It records their write and read rates in peers, capped at most.
func (r *run) probeDisks(ctx context.Context, targets []int, peers *[2]report.Peers, most [2]float64) (results [2]report.Result, err error) {
	m, err := r.round(ctx, report.Result{Layer: diskLayer, Name: "disks", Unit: report.ByteRate}, load.Phase{Kind: load.Disk, Targets: targets})
	for i, p := range peers {
		res := &results[i]
		*res = report.Result{Layer: diskLayer, Name: "disks " + p.Direction, Nodes: m.Nodes, Unit: m.Unit, Time: m.Time}
		for _, d := range m.disks {
			part, rate := &p.Parts[d.Target], float64(d.Bytes)/max([...]time.Duration{d.Write, d.Read}[i].Seconds(), 1e-9)
			part.Reached(min(rate, most[i]))
			part.Error = cmp.Or(d.Error, part.Error)
			res.Rate, res.Bytes = res.Rate+rate, res.Bytes+d.Bytes
		}
	}
	return results, err
}
