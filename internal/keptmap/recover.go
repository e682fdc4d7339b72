package keptmap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"rfs"
	"rfs/internal/base/parallel"
	"rfs/placement"
	"rfs/raftmeta/metapb"
	"rfs/transport"
	"rfs/transport/wire"
)

const (
	askTime     = 5 * time.Second // for one daemon
	askParallel = 64
)

// Ask fetches the maps of the nodes that the given maps name, and of those that their maps name. It returns one map of
// each epoch, the given ones first, and a line for each node of the newest map that gave none.
func Ask(ctx context.Context, tr transport.Transport, mem metapb.Arena, from ...Known) (all []Known, silent []string) {
	var mu sync.Mutex
	all = slices.Clone(from)
	asked := map[transport.Addr]error{}
	for read := 0; read < len(all); {
		var next []transport.Addr
		for ; read < len(all); read++ {
			for _, n := range all[read].Map.Nodes {
				if _, ok := asked[n.Addr]; !ok {
					asked[n.Addr], next = nil, append(next, n.Addr)
				}
			}
		}
		_ = parallel.Each(next, askParallel, func(addr transport.Addr) error {
			k, err := fetch(ctx, tr, mem, addr, from[0].Map.ClusterID)
			mu.Lock()
			defer mu.Unlock()
			if err == nil && !slices.ContainsFunc(all, func(x Known) bool { return byEpoch(x, k) == 0 }) {
				all = append(all, k)
			}
			asked[addr] = err
			return err
		})
	}
	for _, n := range slices.MaxFunc(all, byEpoch).Map.Nodes {
		if err := asked[n.Addr]; err != nil {
			silent = append(silent, fmt.Sprintf("%s: %v", n.Name, err))
		}
	}
	return all, silent
}

func byEpoch(a, b Known) int { return cmp.Compare(a.Map.Epoch, b.Map.Epoch) }

var errKeepsNone = errors.New("it keeps no map: if slots have moved since this epoch, its targets drop good shards")

func fetch(ctx context.Context, tr transport.Transport, mem metapb.Arena, at rfs.Addr, id rfs.UUID) (Known, error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	conn, err := tr.Dial(ctx, at)
	if err != nil {
		return Known{}, err
	}
	defer func() { _ = conn.Close() }()
	var body []byte
	for rep := new(metapb.Response); !rep.GetEof(); body = append(body, rep.GetValue()...) {
		st, err := metapb.Exchange(ctx, conn, mem, wire.OpKeptMap, &metapb.GetMap{Offset: uint64(len(body))}, rep, 0)
		switch {
		case err != nil:
			return Known{}, err
		case st == wire.StatusUnknownOp, st == wire.StatusNotFound:
			return Known{}, errKeepsNone
		case st != wire.StatusOK:
			return Known{}, metapb.Error(wire.OpKeptMap, st, rep)
		}
	}
	return decode(body, id)
}

// Choose returns the map to which a recovery applies placement.Recovered. The last of its gaps is that recovery's.
// all[0] is the map of the metadata.
//
// The newest map wins, unless it stems from a recovery that another map contradicts. That one wins then, provided that
// no slot has moved since the recovery. A key that any map revokes stays revoked.
func Choose(all []Known) Known {
	newest := slices.MaxFunc(all, byEpoch)
	from, gaps, members := newest.Map, newest.Gaps, digest(newest.Map)
	var corrected []string
	for _, k := range slices.SortedFunc(slices.Values(all), byEpoch) {
		if i := k.contradicts(newest.Gaps); i >= 0 && slices.Index(newest.Gaps[i].Members, members) == 0 {
			from, gaps, corrected = k.Map, newest.Gaps[:i], nil
			for _, g := range newest.Gaps[i:] { // so that Recoveries never falls
				corrected = append(corrected, g.Members...)
			}
		}
	}
	gap := Gap{ID: rfs.NewUUID(), After: from.Epoch, Members: append([]string{digest(from)}, corrected...)}
	m := continued(from, newest.Map, max(from.Version, all[0].Map.Version))
	for i := 0; i < len(all) && m.Has(withRevokedKeys); i++ {
		m.RevokedKeys = placement.RevokeKeys(m, all[i].Map.RevokedKeys).RevokedKeys
	}
	return Known{m, append(slices.Clip(gaps), gap)}
}

// Missed returns how many recoveries have happened of which all[0] does not know.
func Missed(all []Known) (most int) {
	for _, k := range all {
		most = max(most, Recoveries(k.Gaps)-Recoveries(all[0].Gaps))
	}
	return most
}

// continued returns a copy of from with the epochs and the addresses of newest, and the version v.
func continued(from, newest *placement.Map, v placement.Version) *placement.Map {
	m := &placement.Map{
		ClusterID: from.ClusterID, Version: v, Epoch: newest.Epoch, RebuildWithin: from.RebuildWithin,
		Nodes: slices.Clone(newest.Nodes), Targets: slices.Clone(from.Targets), Pools: slices.Clone(from.Pools),
		Removals: from.Removals,
	}
	m.Removals.Highest = max(from.Removals.Highest, newest.Removals.Highest)
	for _, n := range from.Nodes {
		if newest.Node(n.ID) == nil {
			m.Nodes = append(m.Nodes, n)
		}
	}
	for i := range m.Pools {
		p, later := &m.Pools[i], newest.Pool(m.Pools[i].ID)
		p.Slots = slices.Clone(p.Slots)
		for j := 0; later != nil && j < min(len(p.Slots), len(later.Slots)); j++ {
			p.Slots[j].Epoch = max(p.Slots[j].Epoch, later.Slots[j].Epoch)
		}
	}
	m.Index()
	return m
}
