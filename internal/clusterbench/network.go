package clusterbench

import (
	"context"
	"fmt"
	"slices"

	"rfs/internal/clusterbench/load"
	"rfs/internal/clusterbench/report"
)

var (
	directions  = []string{report.Write, report.Read}
	networkKind = map[string]load.Kind{report.Write: load.Send, report.Read: load.Receive}
)

func pairOf(direction string) string   { return "network " + direction + ", a pair" }
func allToAll(direction string) string { return "network " + direction + ", all to all" }

// network measures the paths from the nodes to the servers: as the nodes are configured, then rail by rail, and over TCP if that is another transport.
func (r *run) network(ctx context.Context, links []load.Links) error {
	rails := float64(max(len(links[0].Rails), 1))
	if err := r.way(ctx, links, "", rails); err != nil {
		return err
	}
	if _, err := r.repeat(ctx, report.Result{Layer: networkLayer, Name: roundTrips, Unit: report.OpRate}, load.Phase{Kind: load.RoundTrip}); err != nil {
		return err
	}
	if !slices.ContainsFunc(links, func(l load.Links) bool { return slices.Contains(l.Carriers, "rdma") }) {
		return nil
	}
	other := func(way load.Way, name string, rails float64) error {
		_, err := ask[struct{}](ctx, r, "connecting to the servers", load.Order{Dial: &way})
		if err == nil {
			err = r.way(ctx, links, name, rails)
		}
		return r.forgive(ctx, name, err)
	}
	for i := range links[0].Rails {
		if err := other(load.Way{Rail: &i}, fmt.Sprint("rail ", i), 1); err != nil {
			return err
		}
	}
	return other(load.Way{TCP: true}, "tcp", 1)
}

// way measures the connections that the workers have now, which use so many rails. The name is "" for those of the configuration.
func (r *run) way(ctx context.Context, links []load.Links, name string, rails float64) error {
	var fastest, sum float64
	known := true
	for _, l := range links {
		fastest, sum, known = max(fastest, l.Speed*rails), sum+l.Speed*rails, known && l.Speed > 0
	}
	for _, direction := range directions {
		pair := report.Result{Layer: networkLayer, Name: pairOf(direction), Way: name, Unit: report.ByteRate}
		all := pair
		if all.Name = allToAll(direction); known {
			pair.Ceiling, all.Ceiling = &report.Ceiling{Name: "the link", Rate: fastest}, &report.Ceiling{Name: "the links", Rate: sum}
		}
		if err := r.pairs(ctx, links, pair, direction); err != nil {
			return err
		}
		if _, err := r.repeat(ctx, all, load.Phase{Kind: networkKind[direction]}); err != nil {
			return err
		}
	}
	return nil
}

// pairs measures each node and each server with several partners. A slow link is slow with all of them, so the best rate of each end counts.
func (r *run) pairs(ctx context.Context, links []load.Links, res report.Result, direction string) error {
	nodes, servers := report.PartsOf(r.Nodes), report.PartsOf(r.cluster.Servers)
	remote := slices.ContainsFunc(links, func(l load.Links) bool {
		return slices.ContainsFunc(l.Carriers, func(by string) bool { return by != "unix" })
	})
	for _, partners := range pairings(len(nodes), len(servers)) {
		m, err := r.round(ctx, res, load.Phase{Kind: networkKind[direction], Partners: partners})
		if err != nil {
			return err
		}
		for n, s := range partners {
			if s >= 0 && !(remote && links[n].Carriers[s] == "unix") { // a pair on one host has no link
				nodes[n].Reached(m.nodes[n])
				servers[s].Reached(m.nodes[n])
			}
		}
		slices.Sort(m.nodes) // those without a partner come first
		m.Rate, m.Timeline = report.Median(m.nodes[max(len(nodes)-len(servers), 0):]), nil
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

// pairings returns for each round the server of each node, or -1. All rounds have equally many pairs, and nobody is in two of them.
// Each node and each server meets as many partners as there are rounds of a layer, if there are that many.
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

// findFallbacks records the nodes and servers that have only TCP, where others have RDMA.
func (r *run) findFallbacks(links []load.Links) {
	nodes, servers := make([]bool, len(links)), make([]bool, len(r.cluster.Servers)) // have RDMA
	for n, l := range links {
		if l.Note != "" {
			r.note("%s", l.Note)
		}
		for s, by := range l.Carriers {
			if by == "rdma" {
				nodes[n], servers[s] = true, true
			}
		}
	}
	named := map[string]bool{}
	for n, l := range links {
		for s, by := range l.Carriers {
			f := report.Fallback{Kind: report.Node, Name: r.Nodes[n], Why: l.WhyTCP[s]}
			if nodes[n] {
				f.Kind, f.Name = report.Server, r.cluster.Servers[s]
			}
			if by == "tcp" && nodes[n] != servers[s] && !named[f.Kind+f.Name] {
				named[f.Kind+f.Name] = true
				r.report.Fallbacks = append(r.report.Fallbacks, f)
			}
		}
	}
}
