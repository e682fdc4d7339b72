package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"

	"rfs/bench/internal/cluster/crew"
	"rfs/bench/internal/cluster/load"
	"rfs/bench/internal/cluster/report"
)

// The layers below the files.
const (
	memoryLayer   = "memory"
	networkLayer  = "network"
	diskLayer     = "disks"
	metadataLayer = "metadata"
)

// The names of their results.
const (
	copying    = "memory copy"
	checksums  = "copy, checksums"
	encoding   = "copy, checksums, Reed-Solomon"
	roundTrips = "round trips"
	lookups    = "look-ups"
	commands   = "commands"
)

// rounds is how often each part is measured. The best round counts, so that a short disturbance does not make a
// healthy part look slow.
const rounds = 3

// layers measures the layers below the file system. If a layer fails, the report says so and the run continues.
func (r *run) layers(ctx context.Context) error {
	err := r.layer(ctx, memoryLayer, r.memory)
	switch {
	case err != nil || !r.wants(networkLayer, diskLayer, metadataLayer):
		return err
	case r.report.Systems[0].Type != report.RFS:
		r.note("%s is not on rfs, so network, disks and metadata are not measured by themselves.", r.Dir)
		return nil
	case r.cluster.Why != "":
		r.note("Network, disks and metadata are not measured by themselves, which takes a configuration and a key: %s", r.cluster.Why)
		return nil
	}
	links, err := ask[load.Links](ctx, r, "connecting to the servers", load.Order{Connect: &r.cluster})
	if err != nil {
		return r.forgive(ctx, "network, disks and metadata", err)
	}
	r.links = links
	if err := r.layer(ctx, diskLayer, r.disks); err != nil {
		return err
	}
	if err := r.layer(ctx, networkLayer, r.network); err != nil {
		return err
	}
	return r.layer(ctx, metadataLayer, r.metadata)
}

func (r *run) layer(ctx context.Context, name string, measure func(context.Context) error) error {
	if !r.wants(name) {
		return nil
	}
	return r.forgive(ctx, name, measure(ctx))
}

func (r *run) forgive(ctx context.Context, what string, err error) error {
	if err == nil || ctx.Err() != nil || errors.Is(err, crew.ErrGone) {
		return err
	}
	r.report.Failures = append(r.report.Failures, fmt.Sprintf("The measurement of %s failed: %v", what, err))
	r.screen.say(r.report.Failures[len(r.report.Failures)-1])
	return nil
}

// round runs a phase of a layer on all nodes for a short time.
func (r *run) round(ctx context.Context, res report.Result, p load.Phase) (measurement, error) {
	p.Nodes, p.Ranks, p.Steps = len(r.Nodes), r.Ranks, math.MaxInt64
	return r.measure(ctx, res, p, load.Lap{Stonewall: r.roundTime()})
}

// repeat measures a phase of a layer in all rounds, and returns the nodes with their best rates.
func (r *run) repeat(ctx context.Context, res report.Result, p load.Phase) ([]report.Part, error) {
	nodes := report.PartsOf(r.Nodes)
	for range rounds {
		m, err := r.round(ctx, res, p)
		if err != nil {
			return nil, err
		}
		r.record(m.Result)
		for i, rate := range m.nodes {
			nodes[i].Reached(rate)
		}
	}
	return nodes, nil
}

// scheme returns the pool's numbers of data and parity shards. They default to 4 and 2.
func (r *run) scheme() (k, m int) { return cmp.Or(r.cluster.K, 4), cmp.Or(r.cluster.M, 2) }

// payload returns the fraction of network and disk traffic that is file data rather than parity.
func (r *run) payload(direction string) float64 {
	if k, m := r.scheme(); direction == report.Write {
		return float64(k) / float64(k+m)
	}
	return 1
}

func (r *run) memory(ctx context.Context) error {
	k, m := r.scheme()
	for i, kind := range []load.Kind{load.Copy, load.Checksum, load.Encode} {
		name := [...]string{copying, checksums, encoding}[i]
		nodes, err := r.repeat(ctx, report.Result{Layer: memoryLayer, Name: name, Unit: report.ByteRate}, load.Phase{Kind: kind, K: k, M: m})
		if err != nil {
			return err
		}
		for i := range nodes { // compare rates per CPU, so that a smaller node does not look slow
			nodes[i].Rate /= float64(r.hosts[i].CPUs)
		}
		r.report.Peers = append(r.report.Peers, report.Peers{Kind: report.Node, In: name + " by a processor", Parts: nodes})
	}
	return nil
}

func (r *run) metadata(ctx context.Context) error {
	if _, err := r.repeat(ctx, report.Result{Layer: metadataLayer, Name: lookups, Unit: report.OpRate}, load.Phase{Kind: load.Lookup}); err != nil {
		return err
	}
	_, err := r.repeat(ctx, report.Result{Layer: metadataLayer, Name: commands, Unit: report.OpRate}, load.Phase{Kind: load.Command})
	return err
}
