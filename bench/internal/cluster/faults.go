package cluster

import (
	"context"
	"slices"

	"rfs"
	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
	"rfs/internal/mountapi/control"
)

func hasRDMA(l load.Links) bool { return slices.Contains(l.Carriers, "rdma") }

// fallbacks records the nodes and servers that use TCP although others use RDMA. A node is judged by its mount, which
// may have other limits and devices than the worker. A server is judged by the workers' connections to it.
func (r *run) fallbacks(ctx context.Context) error {
	mounts, err := ask[control.Links](ctx, r, "asking the mounts", load.Order{Mount: true})
	if err != nil {
		return err
	}
	someRDMA, noted := slices.ContainsFunc(mounts, func(m control.Links) bool { return m.RDMA > 0 }), false
	for n, m := range mounts {
		if someRDMA && m.RDMA == 0 && m.TCP > 0 {
			r.report.Fallbacks = append(r.report.Fallbacks, report.Fallback{Kind: report.Node, Name: r.Nodes[n], Why: m.WhyTCP})
		}
		if !noted && m.RDMA > 0 && r.links != nil && !hasRDMA(r.links[n]) {
			r.note("The worker of %s has measured the network over TCP, although the mount there uses RDMA: %s", r.Nodes[n], slices.Max(r.links[n].WhyTCP))
			noted = true
		}
	}
	for s, name := range r.cluster.Servers {
		n := slices.IndexFunc(r.links, func(l load.Links) bool { return l.Carriers[s] == "tcp" && hasRDMA(l) })
		if n >= 0 && !slices.ContainsFunc(r.links, func(l load.Links) bool { return l.Carriers[s] == "rdma" }) {
			r.report.Fallbacks = append(r.report.Fallbacks, report.Fallback{Kind: report.Server, Name: name, Why: r.links[n].WhyTCP[s]})
		}
	}
	return nil
}

// outages records the targets that were down before or during the run. The report would otherwise omit them, because
// only targets that are up are probed.
func (r *run) outages(ctx context.Context) error {
	clusters, err := ask[load.Cluster](ctx, r, "asking the cluster", load.Order{Describe: true})
	if err != nil {
		return err
	}
	after, since := clusters[0], map[string]rfs.Epoch{}
	for _, t := range after.Targets {
		since[t.Name] = t.Since
	}
	var during []string
	for _, t := range r.cluster.Targets {
		if epoch, up := since[t.Name]; up && epoch != t.Since || slices.Contains(after.Down, t.Name) {
			during = append(during, t.Name)
		}
	}
	r.report.Down, r.report.WentDown = r.cluster.Down, during
	return nil
}
