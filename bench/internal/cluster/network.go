package cluster

import (
	"context"
	"fmt"
	"slices"

	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
	"rfs/bench/internal/harness"
)

var (
	directions  = []string{report.Write, report.Read}
	networkKind = map[string]load.Kind{report.Write: load.Send, report.Read: load.Receive}
)

func pairOf(direction string) string   { return "network " + direction + ", a pair" }
func allToAll(direction string) string { return "network " + direction + ", all to all" }

// network measures the paths from the nodes to the servers with the configured transport. If that uses RDMA, it then
// measures each rail alone, and TCP.
func (r *run) network(ctx context.Context) error {
	rails := float64(max(len(r.links[0].Rails), 1))
	if err := r.way(ctx, "", rails); err != nil {
		return err
	}
	if _, err := r.repeat(ctx, report.Result{Layer: networkLayer, Name: roundTrips, Unit: report.OpRate}, load.Phase{Kind: load.RoundTrip}); err != nil {
		return err
	}
	if !slices.ContainsFunc(r.links, hasRDMA) {
		return nil
	}
	other := func(way load.Way, name string, rails float64) error {
		_, err := ask[struct{}](ctx, r, "connecting to the servers", load.Order{Dial: &way})
		if err == nil {
			err = r.way(ctx, name, rails)
		}
		return r.forgive(ctx, name, err)
	}
	for i := range r.links[0].Rails {
		if err := other(load.Way{Rail: &i}, fmt.Sprint("rail ", i), 1); err != nil {
			return err
		}
	}
	return other(load.Way{TCP: true}, "tcp", 1)
}

// way measures the workers' current connections, which use the given number of rails. The name is empty for the
// configured transport.
func (r *run) way(ctx context.Context, name string, rails float64) error {
	var fastest, sum float64
	known := true
	for _, l := range r.links {
		fastest, sum, known = max(fastest, l.Speed*rails), sum+l.Speed*rails, known && l.Speed > 0
	}
	for _, direction := range directions {
		pair := report.Result{Layer: networkLayer, Name: pairOf(direction), Way: name, Unit: report.ByteRate}
		all := pair
		if all.Name = allToAll(direction); known {
			pair.Ceiling, all.Ceiling = &report.Ceiling{Name: "the link", Rate: fastest}, &report.Ceiling{Name: "the links", Rate: sum}
		}
		if err := r.pairs(ctx, pair, direction); err != nil {
			return err
		}
		if _, err := r.repeat(ctx, all, load.Phase{Kind: networkKind[direction]}); err != nil {
			return err
		}
	}
	return nil
}

// pairs measures each node and each server with several partners. A slow link is slow with all of them, so the best
// rate of each end counts.
func (r *run) pairs(ctx context.Context, res report.Result, direction string) error {
	nodes, servers := report.PartsOf(r.Nodes), report.PartsOf(r.cluster.Servers)
	remote := slices.ContainsFunc(r.links, func(l load.Links) bool {
		return slices.ContainsFunc(l.Carriers, func(by string) bool { return by != "unix" })
	})
	for _, partners := range pairings(len(nodes), len(servers)) {
		m, err := r.round(ctx, res, load.Phase{Kind: networkKind[direction], Partners: partners})
		if err != nil {
			return err
		}
		for n, s := range partners {
			if s >= 0 && !(remote && r.links[n].Carriers[s] == "unix") { // a pair on one host has no link
				nodes[n].Reached(m.nodes[n])
				servers[s].Reached(m.nodes[n])
			}
		}
		slices.Sort(m.nodes) // nodes without a partner have rate 0, and sort first
		m.Rate, m.Timeline = harness.MedianOf(m.nodes[max(len(nodes)-len(servers), 0):]), nil
		r.report.Add(m.Result)
		res.Rate, res.Time = max(res.Rate, m.Rate), res.Time+m.Time
	}
	r.show(res)
	in, payload := direction+"s", r.payload(direction)
	if res.Way != "" {
		in, payload = in+" over "+res.Way, 0
	}
	r.report.Peers = append(r.report.Peers,
		report.Peers{Kind: report.NodeLink, In: in, Direction: direction, Payload: payload, Parts: nodes},
		report.Peers{Kind: report.ServerLink, In: in, Direction: direction, Payload: payload, Parts: servers})
	return nil
}

// pairings returns, for each round, the server paired with each node, or -1. All rounds have the same number of pairs,
// and no node or server appears twice in a round. Each meets at least `rounds` partners, if that many exist.
func pairings(nodes, servers int) (schedule [][]int) {
	few, many := min(nodes, servers), max(nodes, servers)
	for shift := range rounds {
		for first := 0; first < many; first += few {
			partners := slices.Repeat([]int{-1}, nodes)
			for i := range few {
				n, s := (first+i)%many, (i+shift)%few
				if nodes < servers {
					n, s = s, n
				}
				partners[n] = s
			}
			schedule = append(schedule, partners)
		}
	}
	return schedule
}
